//! Identifies a period in which clients are shut out, and states how long they wait.

use serde::{Deserialize, Serialize};

use crate::base::duration::Millis;

/// How long clients wait in all. It is the timeout of Aegis's own clients.
pub const CLIENT_WAIT: Millis = Millis::seconds(30);
/// The last time at which both of `SYN_SCHEDULES` repeat a SYN.
pub(crate) const SHORT_WAIT: Millis = Millis::seconds(7);
/// After a longer restart, a client's next SYN can come later than `CLIENT_WAIT`.
pub(crate) const LAST_RETRY: Millis = Millis::seconds(15);

/// The seconds after which Linux repeats a SYN: with the default `tcp_syn_linear_timeouts` of Linux
/// 6.5 and later, and without linear timeouts.
const SYN_SCHEDULES: [&[u64]; 2] = [&[1, 2, 3, 4, 5, 7, 11, 19, 35], &[1, 3, 7, 15, 31]];

/// Returns the longest wait of a client whose node is closed for `closed`, in whole seconds.
///
/// A client waits until its first SYN after that time. The host cannot know the client's kernel, so
/// the later schedule counts. After `CLIENT_WAIT`, a SYN is refused, which also ends the wait.
pub fn longest_wait(closed: Millis) -> Millis {
    let closed = closed.min(CLIENT_WAIT);
    let next_syn = |schedule: &[u64]| {
        let mut repeats = schedule.iter().copied();
        repeats.find(|seconds| Millis::seconds(*seconds) >= closed)
    };
    let seconds = SYN_SCHEDULES.into_iter().filter_map(next_syn).max();
    // The kernel's timers fire a little late, so the repeat at 19 s comes at about 19.5 s.
    Millis::seconds(seconds.unwrap_or_default() + 1)
}

/// Identifies one unbroken period in which the host refused every client of its database. If two
/// moments have the same fence, no client wrote in between.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence(pub String);

impl Fence {
    /// Precedes the number of packets that the unit's own commands have sent through the fence.
    pub const ADMITTED: char = '+';

    /// Returns the part that stays the same if only the unit's own commands break the fence.
    pub fn hold(&self) -> &str {
        self.0.split(Self::ADMITTED).next().unwrap_or_default()
    }
}

/// Whether clients have been shut out from the time of one fence to that of the other.
pub fn is_unbroken(then: Option<&Fence>, now: Option<&Fence>) -> bool {
    then.is_some() && then == now
}

/// Like `is_unbroken`, but also true if the unit's `ExecStop=` has connected, which excuses no loss.
pub fn is_same_hold(then: Option<&Fence>, now: Option<&Fence>) -> bool {
    then.is_some() && then.map(Fence::hold) == now.map(Fence::hold)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_lasts_until_the_next_syn_of_either_kernel() {
        for (closed_ms, seconds) in [
            (400, 2),
            (1_001, 4),
            (3_001, 8),
            (7_000, 8),
            (7_001, 16),
            (13_500, 20),
            (15_001, 32),
            (19_001, 36),
            (70_000, 36),
        ] {
            let wait = longest_wait(Millis(closed_ms));
            assert_eq!(wait, Millis::seconds(seconds), "{closed_ms}");
        }
    }

    #[test]
    fn last_retry_is_the_longest_restart_that_clients_outlast() {
        assert!(longest_wait(LAST_RETRY) <= CLIENT_WAIT);
        assert!(longest_wait(Millis(LAST_RETRY.0 + 1)) > CLIENT_WAIT);
    }
}
