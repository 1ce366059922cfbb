//! Decides what to do while an external process manager has not produced a database process.
//!
//! A binary that exits at once is gone before any query finds it. Only the service's state, its
//! restart count and the children of its wrapper distinguish that from a slow start.

use std::time::Duration;

use aegis_updates_host_os::ProcessIdentity;

use crate::service::backend::{ServiceState, ServiceStatus};

/// How long to wait for an automatic restart after it was due, before requesting one.
pub(crate) const AUTO_RESTART_TIMEOUT: Duration = Duration::from_secs(1);
/// A restart delay up to this length is waited out. A start request could arrive just after the
/// manager has started the database, and would restart it a second time.
const SHORT_RESTART_DELAY: Duration = Duration::from_secs(3);
/// How long exits are tolerated, because their cause may pass, like a port that is still in use.
const EXIT_GRACE: Duration = Duration::from_secs(5);
/// This many restarts are a crash loop. The planned restart and the start request may be among them.
const RESTARTS_MAX: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Wait,
    RequestStart,
    /// The manager no longer restarts the service.
    GaveUp,
    /// The service exits at its start.
    Exits,
}

/// The history of one attempt. Times are measured from its beginning.
#[derive(Default)]
pub(crate) struct StartAttempt {
    awaiting_since: Option<Duration>,
    requested_at: Option<Duration>,
    /// The lowest restart count so far. A start request resets systemd's count.
    lowest_count: Option<u64>,
    /// The database processes that a wrapper has started.
    children: Vec<ProcessIdentity>,
}

impl StartAttempt {
    pub(crate) const fn record_request(&mut self, now: Duration) {
        self.requested_at = Some(now);
    }

    pub(crate) fn record_children(&mut self, seen: Vec<ProcessIdentity>) {
        self.children.extend(seen);
        self.children.dedup();
    }

    /// A query can take seconds, so `status` may be as old as `queried_at`.
    pub(crate) fn decide(
        &mut self,
        status: &ServiceStatus,
        queried_at: Duration,
        now: Duration,
    ) -> Decision {
        let count = status.restart_count;
        let lowest_count = self.lowest_count.unwrap_or(count).min(count);
        self.lowest_count = Some(lowest_count);
        let is_grace_over = queried_at >= self.requested_at.unwrap_or_default() + EXIT_GRACE;
        // PM2 restarts without a delay, so it reports a crash loop as up.
        let restarts = (count - lowest_count).max(self.children.len() as u64);
        if restarts >= RESTARTS_MAX && is_grace_over && !status.is_start_pending {
            return Decision::Exits;
        }
        match (status.state, self.requested_at) {
            (ServiceState::Up, _) => Decision::Wait,
            (ServiceState::AwaitingRestart, None)
                if status.restart_delay <= SHORT_RESTART_DELAY =>
            {
                let due = *self.awaiting_since.get_or_insert(now) + status.restart_delay;
                if queried_at < due + AUTO_RESTART_TIMEOUT {
                    Decision::Wait
                } else {
                    Decision::RequestStart
                }
            }
            (_, None) => Decision::RequestStart,
            _ if status.is_start_pending => Decision::Wait,
            (ServiceState::Failed, _) => Decision::GaveUp,
            _ if is_grace_over => Decision::Exits,
            _ => Decision::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Exits, GaveUp, RequestStart, Wait};
    use super::ServiceState::{AwaitingRestart, Failed, Stopped, Up};
    use super::*;

    #[test]
    fn exits_fail_the_attempt_and_a_slow_start_does_not() {
        for (state, is_start_pending, restarts_per_second, expected) in [
            (AwaitingRestart, false, 0, Some((6, Exits))),
            (Stopped, false, 0, Some((5, Exits))),
            (Failed, false, 0, Some((1, GaveUp))),
            (Up, false, 10, Some((5, Exits))),
            (Up, false, 0, None),
            (AwaitingRestart, true, 0, None),
            (Failed, true, 0, None),
        ] {
            let mut attempt = StartAttempt::default();
            let end = (0..60).find_map(|second| {
                let status = ServiceStatus {
                    is_start_pending,
                    restart_count: 100 + second * restarts_per_second,
                    ..ServiceStatus::new(state)
                };
                let now = Duration::from_secs(second);
                match attempt.decide(&status, now, now) {
                    Wait => {}
                    RequestStart => attempt.record_request(now),
                    decision => return Some((second, decision)),
                }
                None
            });
            assert_eq!(end, expected, "{state:?}, pending: {is_start_pending}");
        }
    }
}
