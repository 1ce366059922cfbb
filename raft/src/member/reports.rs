//! The task that detects whether this member's store was restored from an old copy.
//!
//! Each member sends an increasing *report number* to its peers, which store it. At startup, a
//! member asks its peers for the highest number that they have from it, and participates in Raft
//! only if its own store is not behind. `store::reports` explains why this is needed and how the
//! numbers are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::application::Membership;
use crate::network::{Network, Remembered};
use crate::store::Disk;
use crate::types::{Configured, Raft};
use crate::view::Participation;

/// The minimum time between reports. One report covers all entries appended in the meantime.
const REST: Duration = Duration::from_secs(5);
/// Kept short, so that a powered-off peer does not delay a startup that does not need its response.
const ANSWER_MAX: Duration = Duration::from_millis(500);
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// With fewer voters than this, learners also store reports, so that there are enough witnesses.
const VOTERS_ENOUGH: usize = 3;

/// Runs the startup check and then sends progress reports to the peers.
#[derive(Clone)]
pub(super) struct Reporter {
    pub(super) raft: Raft,
    pub(super) disk: Arc<Disk>,
    pub(super) network: Network,
    pub(super) participation: Arc<watch::Sender<Participation>>,
}

impl Reporter {
    pub(super) async fn run(self, mut stopped: watch::Receiver<bool>) {
        let mut participation = self.participation.subscribe();
        let life = async {
            tokio::select! {
                _ = participation.wait_for(|now| *now == Participation::Outdated) => {}
                ended = self.work() => tracing::debug!(?ended, "stopped sending progress reports because the Raft store is closed"),
            }
            self.stand_aside().await;
        };
        tokio::select! {
            () = life => {}
            _ = stopped.changed() => {}
        }
    }

    /// Waits for the startup check to pass and enables elections, then reports whenever the log has
    /// changed.
    async fn work(&self) -> io::Result<()> {
        let mut configured = self.configured();
        while !self.may_begin(&mut configured).await? {
            sleep(ASK_AGAIN).await;
        }
        let begins = |now: &mut Participation| {
            let asked = *now == Participation::Asking;
            *now = if asked { Participation::Full } else { *now };
            asked
        };
        if self.participation.send_if_modified(begins) {
            self.raft.runtime_config().elect(true);
        }
        let mut told = BTreeMap::new();
        let mut metrics = self.raft.metrics();
        loop {
            let all = self.tell(&mut told).await?;
            sleep(REST).await;
            while all && !self.disk.has_news() && metrics.changed().await.is_ok() {}
        }
    }

    /// Queries the peers and returns whether a majority of voters, including this member, has
    /// responded. If a peer has a newer membership, adopts it and returns false. `exchange` marks
    /// the member as outdated if a response shows that it is.
    async fn may_begin(&self, configured: &mut Configured) -> io::Result<bool> {
        let others = self.witnesses(&configured.membership);
        // Do not increment the number here. An outdated store would catch up with its peers' number
        // by restarting repeatedly.
        let answers = self.exchange(self.disk.number().await?, others).await?;
        let whole = answers.iter().filter(|(_, answer)| answer.whole);
        let mut present: BTreeSet<u64> = whole.map(|(id, _)| *id).collect();
        present.insert(self.disk.identity().member);
        let place = |configured: &Configured| configured.at.map(|at| (at.term, at.index));
        let newest = answers.into_values().map(|answer| answer.configured);
        let newest = newest.max_by_key(place);
        if let Some(newer) = newest.filter(|newest| place(newest) > place(configured)) {
            self.network.learn(&newer);
            *configured = newer;
            return Ok(false);
        }
        let mut voters = configured.membership.voters.iter();
        Ok(voters.all(|voters| voters.intersection(&present).count() * 2 > voters.len()))
    }

    /// Sends the current report number to every witness that lacks it. `delivered` tracks the
    /// number that each has received. Returns whether all are up to date.
    pub(super) async fn tell(&self, told: &mut BTreeMap<u64, u64>) -> io::Result<bool> {
        let witnesses = self.witnesses(&self.configured().membership);
        let number = self.disk.report().await?;
        let lack = |id: &u64, told: &BTreeMap<u64, u64>| told.get(id) < Some(&number);
        let others = witnesses.iter().filter(|id| lack(id, told)).copied();
        let answers = self.exchange(number, others.collect()).await?;
        told.extend(answers.into_keys().map(|id| (id, number)));
        Ok(!witnesses.iter().any(|id| lack(id, told)))
    }

    /// Sends `number` to `others` and returns the responses. Marks this member as outdated if a
    /// peer has a higher number than the local store.
    async fn exchange(
        &self,
        number: u64,
        others: BTreeSet<u64>,
    ) -> io::Result<BTreeMap<u64, Remembered>> {
        let asked = others.into_iter().map(|id| async move {
            let answer = self.network.report(id, number, ANSWER_MAX).await?;
            Some((id, answer))
        });
        let answers: BTreeMap<_, _> = join_all(asked).await.into_iter().flatten().collect();
        let heard = answers.values().map(|answer| answer.number).max();
        if self.disk.recall(heard.unwrap_or(0))? {
            self.participation.send_replace(Participation::Outdated);
        }
        Ok(answers)
    }

    /// Disables elections on an outdated member. If the member becomes leader anyway, which is
    /// possible with a copy from when it was the only voter, this raises a fatal error.
    async fn stand_aside(&self) {
        self.raft.runtime_config().elect(false);
        tracing::error!(
            "this member's store is missing data that it acknowledged to its peers: it was restored \
             from an older copy, or its disk lost writes. It no longer votes or acknowledges entries"
        );
        let mut metrics = self.raft.metrics();
        while !metrics.borrow_watched().state.is_leader() {
            if metrics.changed().await.is_err() {
                return;
            }
        }
        let fatal = self.disk.fatal();
        fatal.trip("this member became the leader, but its store was restored from an older copy");
    }

    fn configured(&self) -> Configured {
        let metrics = self.raft.metrics();
        let configured = metrics.borrow_watched().membership_config.clone();
        Configured::from(&*configured)
    }

    /// Returns the peers that store this member's reports, and tells the store whether there are
    /// any.
    fn witnesses(&self, membership: &Membership) -> BTreeSet<u64> {
        let mut witnesses = membership.voter_ids();
        if witnesses.len() < VOTERS_ENOUGH {
            witnesses.extend(membership.nodes.keys());
        }
        witnesses.remove(&self.disk.identity().member);
        self.disk.set_watched(!witnesses.is_empty());
        witnesses
    }
}
