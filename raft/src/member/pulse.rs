//! Drives heartbeats and decides when a follower may start an election. It adds three things to
//! openraft's own timer.
//!
//! - **Low idle cost.** openraft's timer ticks about five times per heartbeat interval on every
//!   member. This task disables it on the leader, where it triggers the heartbeats itself, and on a
//!   follower that is in contact with the leader.
//! - **An adaptive election timeout.** openraft's timeout is fixed, so late heartbeats on a busy
//!   host would cause repeated elections. A follower enables the timer only after
//!   `LeaderContact::election_timeout`, which grows with the recent gaps between the leader's
//!   messages. This relies on `tick(false)` also suspending elections.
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
use crate::network::{Heard, Network};
use crate::types::{Ballot, Raft};
use crate::view::Participation;

/// Delay before the first campaign. The other voters reject it until they have also detected the leader's exit.
const NOTICED_WITHIN: Duration = Duration::from_millis(10);
/// Campaign slots per heartbeat interval. A slot must be long enough for one round trip.
const TURNS_A_HEARTBEAT: u64 = 4;
/// Campaign slots per voter. After the last one, only the randomized election timeout applies.
const ROUNDS: usize = 4;
/// Delays between probes of the leader's port. An exiting process may close its listener after its connections.
const CLOSES: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(2),
    Duration::from_millis(5),
    Duration::from_millis(15),
];

pub(super) struct Pulse {
    raft: Raft,
    network: Network,
    heard: Heard,
    participation: Arc<watch::Sender<Participation>>,
    timing: Timing,
}

impl Pulse {
    /// Creates the task for the member that `reporter` belongs to.
    pub(super) fn new(reporter: &Reporter, heard: &Heard, timing: Timing) -> Self {
        Self {
            raft: reporter.raft.clone(),
            network: reporter.network.clone(),
            heard: heard.clone(),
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
        let mut role = self.raft.server_metrics();
        loop {
            let rest = self.beat().await;
            tokio::select! {
                () = self.heard.hung_up() => self.look_for_the_leader().await,
                // A new leader sends a heartbeat immediately: it rejects writes until a quorum has responded.
                Ok(()) = role.changed() => {}
                () = sleep(rest) => {}
            }
        }
    }

    /// Called when a connection from the leader closes. Starts a fast failover if the leader's
    /// process has exited.
    async fn look_for_the_leader(&self) {
        let leads = self.raft.metrics().borrow_watched().state == ServerState::Leader;
        let Some(leader) = self.heard.leader().filter(|_| !leads) else {
            return;
        };
        if self.has_ended(leader.node).await && self.heard.lose(leader) {
            tracing::info!(member = leader.node, "the leader's process has exited");
            // A transfer request that names another member makes openraft drop the local leader lease.
            let farewell = TransferLeaderRequest::new(leader.into(), leader.node, None);
            let _ = self.raft.handle_transfer_leader(farewell).await;
            self.stand(leader).await;
        }
    }

    async fn has_ended(&self, leader: u64) -> bool {
        for pause in CLOSES {
            sleep(pause).await;
            if self.network.is_refused(leader).await {
                return true;
            }
        }
        false
    }

    /// Campaigns in this member's slots. Voters take turns because simultaneous campaigns would split the vote.
    async fn stand(&self, lost: Ballot) {
        let (me, voters) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let voters = metrics.membership_config.voter_ids();
            let left: Vec<u64> = voters.filter(|id| *id != lost.node).collect();
            (metrics.id, left)
        };
        let turns = voters.iter().cycle().take(voters.len() * ROUNDS);
        let mut pause = NOTICED_WITHIN;
        for turn in turns {
            if self.is_followed(lost, pause).await {
                return;
            }
            let takes_part = *self.participation.borrow() == Participation::Full;
            if *turn == me && takes_part {
                let _ = self.raft.trigger().elect(true).await;
            }
            pause = Duration::from_millis(self.timing.heartbeat_ms / TURNS_A_HEARTBEAT);
        }
    }

    /// Returns whether a term newer than `lost` starts before `within` elapses.
    async fn is_followed(&self, lost: Ballot, within: Duration) -> bool {
        let mut metrics = self.raft.metrics();
        let followed = async {
            while metrics.borrow_watched().current_term <= lost.term {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        timeout(within, followed).await.is_ok()
    }

    /// Sends a heartbeat (leader) or switches the election timer (follower). Returns the delay until the next call.
    async fn beat(&self) -> Duration {
        let heartbeat = Duration::from_millis(self.timing.heartbeat_ms);
        let clockwork = self.raft.runtime_config();
        if self.raft.metrics().borrow_watched().state == ServerState::Leader {
            clockwork.tick(false);
            // This fails only if the core has stopped, which the monitor handles.
            let _ = self.raft.trigger().heartbeat().await;
            return heartbeat;
        }
        // openraft never starts an election before the lease expires, so the timer is not needed until then.
        let lease = Duration::from_millis(self.timing.election_max_ms);
        let patience = self.heard.patience(lease);
        let left = self.heard.age().and_then(|age| patience.checked_sub(age));
        // Treat zero as expired. Sleeping for zero would loop without letting a simulated clock advance.
        let left = left.filter(|left| !left.is_zero());
        clockwork.tick(left.is_none());
        left.unwrap_or(heartbeat)
    }
}
