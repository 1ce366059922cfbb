//! Identifies a *fence*, a period in which a host keeps all clients from its database, and computes how
//! long those clients wait.
//!
//! The host raises a fence for a restart, so that nothing writes while the data is copied and
//! checked. Its firewall drops each new connection's SYN packet. The client's kernel repeats the
//! SYN at growing intervals, so the client connects at the first repeat after the fence ends.

use serde::{Deserialize, Serialize};

use crate::base::duration::Millis;

/// How long a fence makes clients wait before it refuses them. It is the timeout of Aegis's own
/// clients.
pub const CLIENT_WAIT: Millis = Millis::seconds(30);
/// The longest restart about which the operator is not warned. Both `SYN_SCHEDULES` repeat a SYN at 7 s, so
/// clients connect by then. Later repeats are far apart, so after a longer restart clients may wait much
/// longer than the restart itself takes.
pub(crate) const SHORT_WAIT: Millis = Millis::seconds(7);
/// The longest restart after which every client still connects within `CLIENT_WAIT`. An older kernel
/// repeats a SYN at 15 s, and then not until 31 s.
pub const LAST_RETRY: Millis = Millis::seconds(15);

/// The times, in seconds since its first SYN, at which a Linux client repeats that SYN. The first list is
/// for Linux 6.5 and later, with the default `tcp_syn_linear_timeouts`. The second is for older kernels.
const SYN_SCHEDULES: [&[u64]; 2] = [&[1, 2, 3, 4, 5, 7, 11, 19, 35], &[1, 3, 7, 15, 31]];

/// Returns the longest time that a client may wait, in whole seconds, if the fence lasts for `closed`.
///
/// The host cannot know the client's kernel, so this uses the schedule whose next SYN comes later. A fence
/// that lasts longer than `CLIENT_WAIT` refuses SYNs from then on instead of dropping them. The client's
/// next SYN then ends its wait with an error, so `closed` is capped at `CLIENT_WAIT`.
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

/// Identifies one unbroken period in which the host kept every client out. The host stores the current
/// value with each count of the database's records and each copy of its data. If two stored values are
/// equal, nothing wrote to the database in between.
///
/// The text is an ID of the period, called the *hold*, optionally followed by `+N`. The suffix exists
/// because the firewall may let one caller through: the `ExecStop=` command of the database's systemd unit.
/// `N` is the number of packets that this command has sent. The command may write to the database, so a
/// value from before one of its packets must not equal a value from after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence(pub String);

impl Fence {
    /// Separates the hold from `N`, the number of packets that the firewall has admitted.
    pub const ADMITTED: char = '+';

    /// Returns the ID of the period, without the `+N` suffix.
    pub fn hold(&self) -> &str {
        self.0.split(Self::ADMITTED).next().unwrap_or_default()
    }
}

/// Whether nothing can have written between two moments. `None` is a moment without a fence.
pub fn is_unbroken(then: Option<&Fence>, now: Option<&Fence>) -> bool {
    then.is_some() && then == now
}

/// Whether clients were kept out between two moments. Unlike `is_unbroken`, this ignores packets from
/// `ExecStop=`. That is enough to treat a drop in a record count as a loss of data: no client can have
/// deleted the records, and a stop command is not expected to.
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
