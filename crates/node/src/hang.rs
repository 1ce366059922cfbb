//! Decides when an Aegis server counts as hung, and when the host kills a hung server that ignores its
//! stop signal.
//!
//! Aegis saves its data when it stops, and a kill in the middle of that save truncates files. The host
//! therefore never kills a server that was responsive until the signal. But a server that was already
//! unresponsive may never begin to save. Waiting for it would keep the node down for longer than a restart
//! by hand, in which the process manager kills the server after a timeout.

use aegis_updates_model::base::duration::Millis;

use crate::host_machine::{HealthProbe, Process};

/// The shortest wait before a kill. A large server can be unresponsive for up to 14 s while it saves, and
/// the wait must be longer than that.
const WAIT_MIN: Millis = Millis::seconds(30);
/// The wait is at least this multiple of the longest save that a rehearsal has timed. A rehearsal saves
/// a copy of the data, and the real save may have more data and a busier disk.
const SAVE_FACTOR: u64 = 3;
/// Each write to the data files postpones the kill. This long after the stop signal, writes no longer do
/// so. If the plan's stop timeout is longer, that timeout applies instead.
const WRITING_MAX: Millis = Millis::seconds(300);

/// A period in which every health probe has found the same process, and has got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    pub process: Process,
    /// When the first of these probes began, on the boot-time clock.
    pub since_ms: u64,
    /// When the latest of these probes gave up waiting for a response.
    until_ms: u64,
}

impl Silence {
    /// Returns the silence that `probe` begins, or continues from `earlier`. Returns `None` if the
    /// database has responded or is not running. It also returns `None` if the probe could not inspect
    /// the process, because such a probe is no evidence of a hang.
    pub fn after(earlier: Option<Self>, probe: &HealthProbe) -> Option<Self> {
        let process = probe.process?;
        if probe.has_response || probe.reports_healthy || probe.process_error.is_some() {
            return None;
        }
        // A probe first inspects the process, and only then sends its request.
        let asked_ms = probe.at_ms.saturating_add(probe.inspected_ms);
        let earlier = earlier.filter(|it| it.process.is_same_process(&process));
        Some(Self {
            process,
            since_ms: earlier.map_or(asked_ms, |it| it.since_ms),
            until_ms: asked_ms.saturating_add(probe.waited_ms),
        })
    }

    pub const fn has_lasted(&self, period: Millis) -> bool {
        self.until_ms.saturating_sub(self.since_ms) >= period.0
    }

    /// Whether the process counts as hung at its stop. The silence must have lasted for `health_grace`,
    /// the time for which a plan tolerates an unhealthy database.
    ///
    /// `has_failed` is set if the node is being rolled back because it was unhealthy. Any silence then
    /// suffices, because a daemon that has just restarted cannot have observed a long one.
    pub const fn is_hang(&self, health_grace: Millis, has_failed: bool) -> bool {
        has_failed || self.has_lasted(health_grace)
    }
}

/// The inputs that determine how long a hung server may take to exit after its stop signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KillTerms {
    /// How long the process manager waits before it kills the server in a restart by hand, or `None` if
    /// that is unknown.
    pub manager_timeout: Option<Millis>,
    /// The longest save that a rehearsal has timed, or zero.
    pub longest_save: Millis,
    /// The plan's stop timeout.
    pub stop_timeout: Millis,
}

/// When the server last changed a file in its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastWrite {
    Ago(Millis),
    /// The server has no data directory.
    Never,
    /// The directory cannot be read, so the server may be saving.
    Unknown,
}

impl KillTerms {
    /// Returns the *wait*: the time that must pass before a kill, both since the stop signal and since the
    /// server's last write. It is never shorter than `manager_timeout`, so the host kills no sooner than a
    /// restart by hand would. If `manager_timeout` is unknown, `WRITING_MAX` stands in for it.
    pub fn wait(&self) -> Millis {
        let manager_timeout = self.manager_timeout.unwrap_or(WRITING_MAX);
        let slow_save = self.longest_save.0.saturating_mul(SAVE_FACTOR);
        Millis(manager_timeout.0.max(WAIT_MIN.0).max(slow_save))
    }

    /// Returns how long the stop may take before it fails. If the plan's stop timeout is shorter than the
    /// wait, the stop would fail before the kill and leave the node down, so the limit is raised to the
    /// wait. A wait above `WRITING_MAX` is too long for that: the plan's stop timeout then applies
    /// unchanged.
    pub fn stop_limit(&self) -> Millis {
        match self.wait() {
            wait if wait.0 <= WRITING_MAX.0 => Millis(wait.0.max(self.stop_timeout.0)),
            _ => self.stop_timeout,
        }
    }

    /// Whether to kill a server that has neither exited nor responded in the time `since_stop`. A
    /// server that may be saving is spared until `WRITING_MAX` or the stop timeout has passed,
    /// whichever is longer.
    pub fn is_kill_due(&self, since_stop: Millis, last_write: LastWrite) -> bool {
        let wait = self.wait();
        let may_be_saving = match last_write {
            LastWrite::Ago(age) => age.0 < wait.0,
            LastWrite::Never => false,
            LastWrite::Unknown => true,
        };
        let writing_max = WRITING_MAX.0.max(self.stop_timeout.0);
        since_stop.0 >= wait.0 && (!may_be_saving || since_stop.0 >= writing_max)
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::fleet::observation::Database;

    use super::*;
    use crate::host_machine::ManagerStatus;

    const GRACE: Millis = Millis::seconds(15);

    fn terms(manager_seconds: Option<u64>, save_seconds: u64) -> KillTerms {
        KillTerms {
            manager_timeout: manager_seconds.map(Millis::seconds),
            longest_save: Millis::seconds(save_seconds),
            stop_timeout: Millis::seconds(300),
        }
    }

    /// Returns the first second after the stop at which the kill is due, within an hour.
    fn kill_second(terms: KillTerms, last_write: impl Fn(u64) -> LastWrite) -> Option<u64> {
        (0..3_600).find(|second| terms.is_kill_due(Millis::seconds(*second), last_write(*second)))
    }

    /// Describes a server that writes until this second after its stop.
    fn writes_until(end: u64) -> impl Fn(u64) -> LastWrite {
        move |second| LastWrite::Ago(Millis::seconds(second.saturating_sub(end)))
    }

    #[test]
    fn short_stop_timeout_does_not_prevent_the_kill() {
        for (manager_s, stop_s, limit_s) in [(2, 8, 30), (90, 8, 90), (2, 300, 300), (900, 8, 8)] {
            let terms = KillTerms {
                manager_timeout: Some(Millis::seconds(manager_s)),
                longest_save: Millis(0),
                stop_timeout: Millis::seconds(stop_s),
            };
            assert_eq!(terms.stop_limit(), Millis::seconds(limit_s));
        }
    }

    #[test]
    fn idle_server_gets_the_longest_of_the_three_times() {
        for (manager, save, expected) in [
            (Some(2), 1, 30),
            (Some(90), 1, 90),
            (Some(90), 40, 120),
            (Some(600), 1, 600),
            (None, 1, 300),
        ] {
            let second = kill_second(terms(manager, save), |_| LastWrite::Never);
            assert_eq!(second, Some(expected), "{manager:?} {save}");
        }
    }

    #[test]
    fn manager_that_never_kills_prevents_the_kill() {
        let terms = KillTerms {
            manager_timeout: Some(Millis(u64::MAX)),
            ..terms(None, 0)
        };
        assert_eq!(kill_second(terms, |_| LastWrite::Never), None);
    }

    #[test]
    fn writes_extend_the_wait_up_to_five_minutes() {
        let terms = terms(Some(2), 1);
        let before_stop = |second| LastWrite::Ago(Millis::seconds(second + 20));
        assert_eq!(kill_second(terms, before_stop), Some(30));
        assert_eq!(kill_second(terms, writes_until(100)), Some(130));
        assert_eq!(kill_second(terms, writes_until(3_600)), Some(300));
        assert_eq!(kill_second(terms, |_| LastWrite::Unknown), Some(300));
    }

    #[test]
    fn longer_stop_timeout_lets_a_server_write_for_longer() {
        let terms = KillTerms {
            stop_timeout: Millis::seconds(900),
            ..terms(Some(2), 1)
        };
        assert_eq!(kill_second(terms, writes_until(3_600)), Some(900));
        assert_eq!(kill_second(terms, writes_until(0)), Some(30));
    }

    /// Returns a probe of process `pid` that began at this second, and timed out two seconds later.
    fn unanswered(pid: u32, second: u64) -> HealthProbe {
        HealthProbe {
            at_ms: second * 1_000,
            inspected_ms: 0,
            waited_ms: 2_000,
            database: Database {
                digest: None,
                installed: None,
                version: None,
                healthy: false,
                drained: false,
            },
            reports_healthy: false,
            has_response: false,
            is_access_refused: false,
            process_error: None,
            process: Some(Process {
                pid,
                start_time: 1,
                supervised: true,
            }),
            detail: None,
            serves_alone: false,
            replication: None,
            manager: ManagerStatus::default(),
        }
    }

    fn is_hang(probes: &[HealthProbe], has_failed: bool) -> bool {
        let silence = probes.iter().fold(None, Silence::after);
        silence.is_some_and(|it| it.is_hang(GRACE, has_failed))
    }

    #[test]
    fn silence_is_a_hang_after_the_grace_period_or_a_failure() {
        assert!(is_hang(&[unanswered(7, 0), unanswered(7, 13)], false));
        assert!(!is_hang(&[unanswered(7, 0), unanswered(7, 12)], false));
        assert!(is_hang(&[unanswered(7, 0)], true));
    }

    #[test]
    fn response_or_another_process_ends_the_silence() {
        let responds = HealthProbe {
            has_response: true,
            ..unanswered(7, 5)
        };
        let unknown = HealthProbe {
            process_error: Some("it listens on another port".to_owned()),
            ..unanswered(7, 5)
        };
        assert!(!is_hang(&[unanswered(7, 0), responds.clone()], true));
        for between in [responds, unknown, unanswered(8, 5)] {
            let probes = [unanswered(7, 0), between, unanswered(7, 13)];
            assert!(!is_hang(&probes, false), "{probes:?}");
        }
    }
}
