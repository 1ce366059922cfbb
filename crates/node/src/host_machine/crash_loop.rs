//! Detects a database that keeps crashing and being restarted by its process manager.
//!
//! Such a database is up most of the time, so plans would otherwise treat it as healthy. Only crashes of
//! the running binary count, so that the crashes of a bad release do not make the old binary look
//! unhealthy after a rollback.
//!
//! The history of restarts is part of `Memory`, the host's state that is not stored on disk. It is
//! cleared when the verification of a planned restart begins, so that earlier crashes do not fail the new
//! process.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;

use super::input::HealthProbe;
use super::memory::Memory;

/// Two crashes within this time are a crash loop. The loop ends once the database has stayed up this
/// long.
const CRASH_LOOP_WINDOW: Millis = Millis(60_000);
/// How many of the latest restarts are remembered. A crash loop needs two. The highest count that any
/// rule needs is three, at which the `exits` module fails a verification.
const RESTART_HISTORY_LEN: usize = 3;

/// A new database process that neither this host nor an operator has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnplannedRestart {
    /// When a probe first found the new process.
    pub at_ms: u64,
    /// The binary that the new process runs, if it is known.
    pub binary: Option<Digest>,
}

impl Memory {
    /// Records an unplanned restart that `probe` revealed.
    pub(crate) fn record_restart(&mut self, probe: &HealthProbe) {
        self.restarts.push(UnplannedRestart {
            at_ms: probe.at_ms,
            binary: probe.database.digest,
        });
        let surplus = self.restarts.len().saturating_sub(RESTART_HISTORY_LEN);
        self.restarts.drain(..surplus);
    }

    /// Whether the probed binary was restarted unexpectedly within the last minute.
    pub(crate) fn has_crashed(&self, probe: &HealthProbe) -> bool {
        self.restart_times(probe)
            .any(|at_ms| probe.at_ms.saturating_sub(at_ms) < CRASH_LOOP_WINDOW.0)
    }

    /// Marks the probe as unhealthy if the database is in a crash loop.
    pub fn flag_crash_loop(&self, mut probe: HealthProbe) -> HealthProbe {
        if probe.database.healthy && self.is_crash_looping(&probe) {
            probe.database.healthy = false;
            let reason = "restarted unexpectedly twice within a minute; unhealthy until it stays up for one minute";
            probe.detail = Some(reason.to_owned());
        }
        probe
    }

    /// Whether the probed binary's last two restarts were within `CRASH_LOOP_WINDOW` of each other, and
    /// the later one was less than that long ago.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn is_crash_looping(&self, probe: &HealthProbe) -> bool {
        match Vec::from_iter(self.restart_times(probe))[..] {
            [.., previous, last] => {
                last.saturating_sub(previous) <= CRASH_LOOP_WINDOW.0
                    && probe.at_ms.saturating_sub(last) < CRASH_LOOP_WINDOW.0
            }
            _ => false,
        }
    }

    /// Returns when the probed binary was restarted, oldest first.
    fn restart_times(&self, probe: &HealthProbe) -> impl Iterator<Item = u64> {
        self.restarts
            .iter()
            .filter(|restart| restart.binary == probe.database.digest)
            .map(|restart| restart.at_ms)
    }
}
