//! Pauses log replication while the Raft leader has no quorum.
//!
//! With openraft's `quorum_loss_probe_interval` setting, such a leader alternates between quiet
//! periods, in which it sends nothing, and sending periods. Followers that it can still reach then
//! time out and can elect a new leader. openraft applies the quiet periods only to heartbeats. A
//! replication request also resets a follower's timeout, so this module applies the same periods to
//! replication.

use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use tokio::time::Instant;

use crate::types::Types;

#[derive(Default)]
pub(super) struct QuietPeriods(OnceLock<Schedule>);

struct Schedule {
    metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    /// The latest term in which this member was leader, and the time of its first check in that term.
    elected: Mutex<(u64, Instant)>,
    lease: Duration,
    phase: Duration,
}

impl QuietPeriods {
    /// Enables the quiet periods. `lease` is the leader's lease, and `phase` is the length of one
    /// quiet or sending period. Both must match openraft's configuration, so that heartbeats and
    /// replication pause together.
    pub(super) fn configure(
        &self,
        metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
        lease: Duration,
        phase: Duration,
    ) {
        // Set once, when the member starts.
        let _ = self.0.set(Schedule {
            metrics,
            elected: Mutex::new((0, Instant::now())),
            lease,
            phase,
        });
    }

    pub(super) fn is_quiet(&self) -> bool {
        let Some(Schedule {
            metrics,
            elected,
            lease,
            phase,
        }) = self.0.get()
        else {
            return false;
        };
        let metrics = metrics.borrow_watched();
        if is_sole_voter_leader(&metrics) {
            return false;
        }
        let since_acked = metrics.last_quorum_acked.map(|acked| acked.elapsed());
        let since_acked =
            since_acked.unwrap_or_else(|| time_as_leader(elected, metrics.current_term));
        in_quiet_period(since_acked, *lease, *phase)
    }
}

/// Returns whether this member is the leader and the only voter, and therefore needs no acknowledgements.
pub(crate) fn is_sole_voter_leader(metrics: &RaftMetrics<Types>) -> bool {
    let mut voters = metrics.membership_config.voter_ids();
    metrics.state.is_leader() && voters.all(|id| id == metrics.id)
}

/// Returns the time since the first call in `term`. Used until a quorum first acknowledges the leader.
fn time_as_leader(elected: &Mutex<(u64, Instant)>, term: u64) -> Duration {
    let mut elected = elected.lock().unwrap_or_else(PoisonError::into_inner);
    if elected.0 != term {
        *elected = (term, Instant::now());
    }
    elected.1.elapsed()
}

/// Returns whether the leader is in a quiet period. After the lease expires, quiet and sending periods alternate.
fn in_quiet_period(since_acked: Duration, lease: Duration, phase: Duration) -> bool {
    let Some(since_expiry) = since_acked.checked_sub(lease) else {
        return false;
    };
    (since_expiry.as_millis() / phase.as_millis().max(1)).is_multiple_of(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_periods_alternate_after_the_lease_expires() {
        let is_quiet_at = |ms| {
            in_quiet_period(
                Duration::from_millis(ms),
                Duration::from_millis(300),
                Duration::from_millis(900),
            )
        };
        assert_eq!(
            [0, 299, 300, 1_199, 1_200, 2_099, 2_100].map(is_quiet_at),
            [false, false, true, true, false, false, true]
        );
    }
}
