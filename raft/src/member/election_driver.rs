//! Decides when a member may start an election. It keeps openraft's election timer disabled unless
//! the member is `Participation::Full`, and adds two things to that timer.
//!
//! - **An adaptive election timeout.** openraft's timeout is fixed, so late heartbeats on a busy
//!   host would cause repeated elections. A follower enables the timer only after
//!   `LeaderContact::election_timeout`, which grows with the recent gaps between the leader's
//!   messages. When that timeout expires, the followers campaign in turn at once, and openraft's
//!   random timeout is only the fallback.
//! - **Fast failover when the leader's process exits.** The leader's connections close and its host
//!   refuses new ones. The followers then drop their leader leases and campaign in turn, without
//!   waiting for the timeout. One follower that wrongly suspects the leader cannot depose it,
//!   because the other voters still hold their leases.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::reports::Reporter;
use super::settings::Timing;
use crate::network::{LeaderContact, Network};
use crate::store::Raft;
use crate::types::VoteRecord;
use crate::view::Participation;

/// Delay before the first campaign. The other voters reject it until they have also detected the leader's exit.
const FIRST_CAMPAIGN_DELAY: Duration = Duration::from_millis(10);
/// Campaign slots per heartbeat interval. In a fast failover the voters take turns to ask for
/// votes, and a slot is one voter's turn. It must be long enough for one round trip.
const SLOTS_PER_HEARTBEAT: u64 = 4;
/// Campaign slots per voter. After the last one, only the randomized election timeout applies.
const SLOTS_PER_VOTER: usize = 4;
/// Delays between probes of the leader's port. An exiting process may close its listener after its connections.
const PROBE_DELAYS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(2),
    Duration::from_millis(5),
    Duration::from_millis(15),
];

pub(super) struct ElectionDriver {
    raft: Raft,
    network: Network,
    leader_contact: LeaderContact,
    participation: Arc<watch::Sender<Participation>>,
    timing: Timing,
}

impl ElectionDriver {
    /// Creates the task. `reporter` only supplies the member's shared handles.
    pub(super) fn new(reporter: &Reporter, leader_contact: &LeaderContact, timing: Timing) -> Self {
        Self {
            raft: reporter.raft.clone(),
            network: reporter.network.clone(),
            leader_contact: leader_contact.clone(),
            participation: reporter.participation.clone(),
            timing,
        }
    }

    pub(super) fn spawn(self, mut stopped: watch::Receiver<bool>) -> JoinHandle<()> {
        tokio::spawn(async move {
            tokio::select! {
                _ = stopped.changed() => {}
                () = self.run() => {}
            }
        })
    }

    async fn run(self) {
        let mut participation = self.participation.subscribe();
        let mut was_overdue = false;
        loop {
            let is_overdue = self.is_leader_overdue();
            if !std::mem::replace(&mut was_overdue, is_overdue)
                && let Some(leader) = self.leader_contact.leader().filter(|_| is_overdue)
            {
                self.campaign(leader).await;
            }
            let delay = self.switch_election_timer();
            tokio::select! {
                () = self.leader_contact.disconnected() => self.check_leader_exit().await,
                Ok(()) = participation.changed() => {}
                () = sleep(delay) => {}
            }
        }
    }

    /// Called when a connection from the leader closes. Starts a fast failover if the leader's
    /// process has exited.
    async fn check_leader_exit(&self) {
        let is_leader = self.raft.metrics().borrow_watched().state == ServerState::Leader;
        let Some(leader) = self.leader_contact.leader().filter(|_| !is_leader) else {
            return;
        };
        if self.has_exited(leader.node).await && self.leader_contact.mark_exited(leader) {
            tracing::info!(member = leader.node, "the leader's process has exited");
            // openraft has no call to drop the leader lease. A transfer request that names a member
            // other than this one has that effect, so send one from the old leader to itself.
            let transfer = TransferLeaderRequest::new(leader.into(), leader.node, None);
            let _ = self.raft.handle_transfer_leader(transfer).await;
            self.campaign(leader).await;
        }
    }

    /// Returns whether the leader's host refuses connections to its port.
    async fn has_exited(&self, leader: u64) -> bool {
        for pause in PROBE_DELAYS {
            sleep(pause).await;
            if self.network.is_refused(leader).await {
                return true;
            }
        }
        false
    }

    /// Campaigns in this member's slots. Voters take turns because simultaneous campaigns would split the vote.
    async fn campaign(&self, old_leader: VoteRecord) {
        let (me, voters) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let voters = metrics.membership_config.voter_ids();
            let remaining: Vec<u64> = voters.filter(|id| *id != old_leader.node).collect();
            (metrics.id, remaining)
        };
        let candidates = voters.iter().cycle().take(voters.len() * SLOTS_PER_VOTER);
        let mut pause = FIRST_CAMPAIGN_DELAY;
        for candidate in candidates {
            if self.wait_for_new_term(old_leader, pause).await || !self.is_leader_overdue() {
                return;
            }
            // A member does not campaign until its store is confirmed to be up to date.
            let participating = *self.participation.borrow() == Participation::Full;
            if *candidate == me && participating {
                // `true` starts the election with a pre-vote.
                let _ = self.raft.trigger().elect(true).await;
            }
            pause = Duration::from_millis(self.timing.heartbeat_ms / SLOTS_PER_HEARTBEAT);
        }
    }

    /// Returns whether the last known leader has sent nothing for the election timeout.
    fn is_leader_overdue(&self) -> bool {
        self.time_until_election()
            .is_some_and(|remaining| remaining.is_zero())
    }

    /// Returns the rest of the election timeout, or `None` if no leader has sent a message yet.
    fn time_until_election(&self) -> Option<Duration> {
        // Voters reject a candidate until their lease has expired, so the timeout is at least that long.
        let lease = Duration::from_millis(self.timing.election_max_ms);
        let election_timeout = self.leader_contact.election_timeout(lease);
        Some(election_timeout.saturating_sub(self.leader_contact.age()?))
    }

    /// Returns whether a term newer than that of `old_leader` starts before `within` elapses.
    async fn wait_for_new_term(&self, old_leader: VoteRecord, time_limit: Duration) -> bool {
        let mut metrics = self.raft.metrics();
        let new_term = async {
            while metrics.borrow_watched().current_term <= old_leader.term {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        timeout(time_limit, new_term).await.is_ok()
    }

    /// Enables openraft's election timer unless another leader was in contact recently. Returns the
    /// delay until the next call. A leader needs the timer to recover from a failed transfer.
    fn switch_election_timer(&self) -> Duration {
        let heartbeat = Duration::from_millis(self.timing.heartbeat_ms);
        // Treat zero as expired. Sleeping for zero would loop without letting a simulated clock advance.
        let remaining = self
            .time_until_election()
            .filter(|remaining| !remaining.is_zero());
        // Hold the borrow, so that the timer is not enabled just after the member was excluded.
        let participation = self.participation.borrow();
        let is_enabled = remaining.is_none() && *participation == Participation::Full;
        let runtime_config = self.raft.runtime_config();
        // Setting the switch wakes the core, even if the value is the same.
        if runtime_config.is_elect_enabled() != is_enabled {
            runtime_config.elect(is_enabled);
        }
        remaining.unwrap_or(heartbeat)
    }
}
