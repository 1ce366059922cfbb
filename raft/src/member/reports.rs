//! The task that detects whether this member's store was restored from an old copy.
//!
//! Each member sends an increasing *report number* to its peers. The peers that store it are its
//! *witnesses*. At startup, a member asks them for the highest number that they have from it. If
//! its own store has a lower number, the member is *outdated* and does not participate in Raft.
//! `store::reports` explains why this is needed and how the numbers are stored.
//!
//! Reports and their responses also carry the members' histories, and spread the news of a fork.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::application::Membership;
use crate::network::{Exclusion, Network, ReportResponse};
use crate::store::{Disk, Raft};
use crate::types::MembershipRecord;
use crate::view::Participation;

/// The minimum time between reports. One report covers all entries appended in the meantime.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Kept short, so that a powered-off peer does not delay a startup that does not need its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const ANNOUNCE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// With fewer voters than this, learners also store reports, so that there are enough witnesses.
const MIN_VOTERS_WITHOUT_LEARNER_WITNESSES: usize = 3;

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
        let reporting = try_join(self.verify_then_report(), self.recheck_restored_peers());
        let task = async {
            tokio::select! {
                _ = participation.wait_for(|state| state.is_excluded()) => {}
                ended = reporting => tracing::debug!(?ended, "stopped sending progress reports because the Raft store is closed"),
            }
            // `election_driver` does this too, but only after its current campaign.
            self.raft.runtime_config().elect(false);
            if self.disk.diverged_at().is_none() {
                let outdated = async { tokio::join!(self.announce(), self.fail_if_leader()) };
                tokio::select! {
                    biased;
                    _ = participation.wait_for(|state| *state == Participation::Diverged) => {}
                    _ = outdated => return,
                }
            }
            tracing::error!(
                "the members' histories have diverged. This member no longer votes or accepts \
                 entries. Run `aegis-updates status` for the next steps"
            );
            // A store error is already handled as a fatal error.
            let _ = self.announce().await;
        };
        tokio::select! {
            () = task => {}
            _ = stopped.changed() => {}
        }
    }

    /// Waits for the startup check to pass, then reports whenever the log has changed.
    async fn verify_then_report(&self) -> io::Result<()> {
        let mut record = self.current_membership();
        while !self.verify_with_peers(&mut record).await? {
            sleep(RETRY_DELAY).await;
        }
        // Allow full participation, unless the member was marked as outdated in the meantime.
        let mark_full = |state: &mut Participation| {
            let was_verifying = *state == Participation::Verifying;
            *state = if was_verifying {
                Participation::Full
            } else {
                *state
            };
            was_verifying
        };
        self.participation.send_if_modified(mark_full);
        let mut delivered = BTreeMap::new();
        let mut metrics = self.raft.metrics();
        loop {
            let all_delivered = self.send_report(&mut delivered).await?;
            sleep(REPORT_INTERVAL).await;
            // Idle until there is something new to report.
            while all_delivered
                && !self.disk.has_unreported_entries()
                && metrics.changed().await.is_ok()
            {}
        }
    }

    /// Periodically asks the members that are marked as restored whether they still are.
    ///
    /// Their own reports cannot always clear the mark. A report from the old copy can arrive after
    /// the current store is back, and a vote can deliver a new number before the report does.
    async fn recheck_restored_peers(&self) -> io::Result<()> {
        loop {
            sleep(REPORT_INTERVAL).await;
            let mut peers = self.disk.history_view().restored;
            peers.retain(|id| self.current_membership().membership.contains(*id));
            if !peers.is_empty() {
                let number = self.disk.current_report().await?;
                self.exchange(number, peers).await?;
            }
        }
    }

    /// Queries the peers and returns whether a majority of voters, including this member, has
    /// responded. If a peer has a newer membership, adopts it and returns false. `exchange` marks
    /// the member as outdated if a response shows that it is.
    async fn verify_with_peers(&self, record: &mut MembershipRecord) -> io::Result<bool> {
        let peers = self.witnesses(&record.membership);
        // Do not increment the number here. An outdated store would catch up with its peers' number
        // by restarting repeatedly.
        let responses = self
            .exchange(self.disk.current_report().await?, peers)
            .await?;
        // Removed members that were restored together must not verify each other.
        if self.network.removals().has_missed_removal(&self.raft) {
            return Ok(false);
        }
        let trusted = responses
            .iter()
            .filter(|(_, response)| response.store_is_current);
        let mut responders: BTreeSet<u64> = trusted.map(|(id, _)| *id).collect();
        responders.insert(self.disk.identity().member);
        // Continue with a peer's membership if it is newer than this member's.
        let term_and_index =
            |record: &MembershipRecord| record.log_id.map(|log_id| (log_id.term, log_id.index));
        let newest = responses.into_values().map(|response| response.membership);
        let newest = newest.max_by_key(term_and_index);
        if let Some(newer) = newest.filter(|newest| term_and_index(newest) > term_and_index(record))
        {
            self.network.update_membership(&newer);
            *record = newer;
            return Ok(false);
        }
        // During joint consensus there are two voter sets, and both need a majority.
        let mut voters = record.membership.voters.iter();
        Ok(voters.all(|voters| voters.intersection(&responders).count() * 2 > voters.len()))
    }

    /// Sends the current report number to every witness that lacks it. `delivered` tracks the
    /// number that each has received. Returns whether all are up to date.
    pub(super) async fn send_report(&self, delivered: &mut BTreeMap<u64, u64>) -> io::Result<bool> {
        let witnesses = self.witnesses(&self.current_membership().membership);
        let number = self.disk.next_report().await?;
        let is_behind =
            |id: &u64, delivered: &BTreeMap<u64, u64>| delivered.get(id) < Some(&number);
        let peers = witnesses
            .iter()
            .filter(|id| is_behind(id, delivered))
            .copied();
        let responses = self.exchange(number, peers.collect()).await?;
        delivered.extend(responses.into_keys().map(|id| (id, number)));
        Ok(!witnesses.iter().any(|id| is_behind(id, delivered)))
    }

    /// Sends `number` to `peers` and returns the responses. Marks this member as outdated if a peer
    /// has a higher number than the local store.
    async fn exchange(
        &self,
        number: u64,
        peers: BTreeSet<u64>,
    ) -> io::Result<BTreeMap<u64, ReportResponse>> {
        let store = &self.exclusion().describe()?;
        let notices = self.disk.restore_notices();
        let requests = peers.into_iter().map(|id| async move {
            let response = self
                .network
                .report(id, number, store.clone(), RESPONSE_TIMEOUT)
                .await?;
            Some((id, response))
        });
        let responses: BTreeMap<_, _> = join_all(requests).await.into_iter().flatten().collect();
        let highest = responses.values().map(|response| response.number).max();
        let highest = highest.unwrap_or(0);
        for (id, response) in &responses {
            self.disk
                .record_report_response(*id, response.store.is_outdated, &notices);
            self.exclusion().compare(*id, &response.store, highest)?;
        }
        self.exclusion().update(highest)?;
        Ok(responses)
    }

    fn exclusion(&self) -> Exclusion<'_> {
        Exclusion {
            raft: &self.raft,
            disk: &self.disk,
            participation: &self.participation,
        }
    }

    /// Makes this member's exclusion durable, and reports it once to every voter and learner. A
    /// peer that restarts learns of it again from its own startup check.
    async fn announce(&self) -> io::Result<()> {
        self.disk.sync().await?;
        let nodes = self.current_membership().membership.nodes;
        let mut pending: BTreeSet<u64> = nodes.into_keys().collect();
        pending.remove(&self.disk.identity().member);
        while !pending.is_empty() {
            let number = self.disk.current_report().await?;
            let responses = self.exchange(number, pending.clone()).await?;
            pending.retain(|id| !responses.contains_key(id));
            sleep(ANNOUNCE_RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Raises a fatal error if this outdated member becomes leader, which is possible with a copy
    /// from when it was the only voter.
    async fn fail_if_leader(&self) {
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

    fn current_membership(&self) -> MembershipRecord {
        let metrics = self.raft.metrics();
        let record = metrics.borrow_watched().membership_config.clone();
        MembershipRecord::from(&*record)
    }

    /// Returns the peers that store this member's reports, and tells the store whether there are
    /// any.
    fn witnesses(&self, membership: &Membership) -> BTreeSet<u64> {
        let mut witnesses = membership.voter_ids();
        if witnesses.len() < MIN_VOTERS_WITHOUT_LEARNER_WITNESSES {
            witnesses.extend(membership.nodes.keys());
        }
        witnesses.remove(&self.disk.identity().member);
        self.disk.set_has_witnesses(!witnesses.is_empty());
        witnesses
    }
}
