//! Identifies a *fence*, a period in which a host keeps all clients from its database, and computes
//! how long they wait.
//!
//! The host raises a fence for a restart, so that nothing writes while the data is copied and
//! checked. Its firewall drops each new connection's SYN packet. The client's kernel repeats the
//! SYN at growing intervals, so the client connects at the first repeat after the fence ends.

use serde::{Deserialize, Serialize};

use crate::base::duration::Millis;

/// How long a fence makes clients wait before it refuses them. It is the timeout of Aegis's own
/// clients.
pub const CLIENT_WAIT: Millis = Millis::seconds(30);
/// The longest restart about which the operator is not warned. It is the last time at which both
/// `SYN_SCHEDULES` repeat a SYN. After it, clients may wait much longer than the restart takes.
pub(crate) const SHORT_WAIT: Millis = Millis::seconds(7);
/// The longest restart that no client times out on. After a longer one, the next SYN can come later
/// than `CLIENT_WAIT`.
pub(crate) const LAST_RETRY: Millis = Millis::seconds(15);

/// The seconds after which Linux repeats a SYN: with the default `tcp_syn_linear_timeouts` of Linux
/// 6.5 and later, and without linear timeouts.
const SYN_SCHEDULES: [&[u64]; 2] = [&[1, 2, 3, 4, 5, 7, 11, 19, 35], &[1, 3, 7, 15, 31]];

/// Returns how long a client may have to wait for a fence whose duration is `closed`, in whole seconds.
///
/// The host cannot know the client's kernel, so this uses the schedule whose next SYN comes later. After
/// `CLIENT_WAIT`, the fence refuses a SYN, which also ends the wait.
pub fn longest_wait(closed: Millis) -> Millis {
    let closed = closed.min(CLIENT_WAIT);
    let next_syn = |schedule: &[u64]| {
        let mut repeats = schedule.iter().copied();
        repeats.find(|seconds| Millis::seconds(*seconds) >= closed)
    };
    let seconds = SYN_SCHEDULES.into_iter().filter_map(next_syn).max();
    // Add a second, because the kernel's timers fire late: the repeat at 19 s comes at about 19.5 s.
    Millis::seconds(seconds.unwrap_or_default() + 1)
}

/// Identifies one unbroken period in which the host kept every client out. The host stores it with each
/// count of the records and each copy of the data. If two moments have the same fence, nothing wrote in
/// between.
///
/// The text is `HOLD` or `HOLD+N`, where `HOLD` is the period's ID. The `ExecStop=` command of the
/// database's systemd unit may be let through the firewall, and `N` is the number of packets that it has
/// sent. That command may write, so each of its packets changes the text, and the fences no longer
/// compare equal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence(pub String);

impl Fence {
    /// Separates `HOLD` from `N`.
    pub const ADMITTED: char = '+';

    /// Returns the `HOLD` part, which stays the same if only `ExecStop=` has reached the database.
    pub fn hold(&self) -> &str {
        self.0.split(Self::ADMITTED).next().unwrap_or_default()
    }
}

/// Whether nothing can have written between two moments. `None` is a moment without a fence.
pub fn is_unbroken(then: Option<&Fence>, now: Option<&Fence>) -> bool {
    then.is_some() && then == now
}

/// Whether clients were kept out between two moments, even if `ExecStop=` has reached the database. A
/// stop command is not expected to delete records, so a record count that fell between such moments is
/// still a loss.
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
