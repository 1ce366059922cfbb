//! Updates the host state machine's view of the database from health probes.
//!
//! The ledger records which process and binaries the host *expects*. This module reports any difference
//! as an external change, and the module `isolation` decides whether to react. After an *effect* (one
//! of the host's own operations, such as a restart), the module `effect_results` updates the
//! expectation instead.
//!
//! The *work* is the update, rollback or drain that the host is carrying out, if any.

use aegis_updates_model::base::limits::PROBE_AGE_MAX;
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;

use super::context::StepContext;
use super::input::{HealthProbe, Process};
use super::ledger::{KnownDatabase, Work};
use super::{binaries, exits, reports, requested_stop};

/// Stores a probe result, and updates what depends on it: the record of the database's exits, the streak of
/// consecutive good or bad probes, and the last binary that was seen healthy. Reports an external change if
/// there is one.
pub(super) fn handle_probe(context: &mut StepContext, probe: HealthProbe) {
    let stored_probe_ms = context
        .memory
        .probe
        .as_ref()
        .map_or(0, |stored| stored.at_ms);
    context.memory.probe_requested = false;
    // Ignore a probe that started before the last effect ended, or before the stored probe. It
    // would overwrite newer information.
    if probe.at_ms < context.memory.changed_ms || probe.at_ms < stored_probe_ms {
        return;
    }
    let mut external_change = None;
    // While an effect runs, a change may be the host's own.
    if context.ledger.in_flight.is_none() {
        exits::record(context, &probe);
        external_change = detect_external_change(context, &probe);
    }
    let probe = context.memory.flag_crash_loop(probe);
    context.memory.health = context
        .memory
        .health
        .after(&probe, required_binary(context));
    binaries::record_good_binary(context, &probe);
    context.memory.probe = Some(probe);
    // Report only after storing the probe, because a report includes the stored probe's state, and must
    // show the state after the change.
    if let Some(detail) = external_change {
        reports::report(context, Report::Noticed(Notice::ExternalChange { detail }));
    }
    // If an operator has stopped the database on purpose, update the ledger's record of that stop. If the
    // database is back after an exit, report that.
    requested_stop::track(context);
    exits::report_recovery(context);
}

/// Returns the binary that must be running for a probe to count as good. From the step `Verifying` on,
/// that is the binary that the work installs. Before that step, any healthy binary counts.
fn required_binary<'a>(context: &'a StepContext) -> Option<&'a Binary> {
    let is_restarted = context.ledger.step() >= Some(Step::Verifying);
    let work = context.work().filter(|_| is_restarted)?;
    work.intent.goal.target_binary()
}

/// Describes, once, a change of the process, running binary or installed binary that this host
/// did not make.
fn detect_external_change(context: &mut StepContext, probe: &HealthProbe) -> Option<String> {
    let changes = [
        detect_restart(context, probe),
        detect_other_running_binary(&context.ledger.expected, probe),
        detect_other_installed_binary(context, probe),
    ];
    // Expect the new state from now on, so that each change is reported only once.
    let expected = &mut context.ledger.expected;
    expected.process = probe.process.or(expected.process);
    expected.digest = probe.database.digest.or(expected.digest);
    expected.installed = probe.database.installed.or(expected.installed);
    let changes = Vec::from_iter(changes.into_iter().flatten());
    (!changes.is_empty()).then(|| changes.join("; "))
}

/// Detects that the process has changed, and counts an unrequested restart for the detection of crash
/// loops.
///
/// Returns a description of the restart as an external change, unless the restart is expected. It is
/// expected if a process manager supervises the database, or if an operator has drained the node.
fn detect_restart(context: &mut StepContext, probe: &HealthProbe) -> Option<String> {
    let process = probe.process?;
    let before = context.ledger.expected.process?;
    if process.is_same_process(&before) {
        return None;
    }
    let is_drained = context.work().is_some_and(Work::is_drained);
    // An operator's restart through the process manager does not count towards a crash loop. The exception
    // is a restart while the work is in one of its steps, because it interrupts the host's verification of
    // the database.
    let is_harmless_request = probe.manager.started_on_request && context.ledger.step().is_none();
    if !(is_drained || is_harmless_request || context.ledger.is_stopped_on_request()) {
        context.memory.record_restart(probe);
    }
    if process.supervised || is_drained {
        return None;
    }
    Some(format!(
        "the database was restarted (PID changed from {} to {})",
        before.pid, process.pid
    ))
}

/// Describes an unexpected change of the binary that the database's process runs.
fn detect_other_running_binary(expected: &KnownDatabase, probe: &HealthProbe) -> Option<String> {
    let running = probe.database.digest?;
    let before = expected.digest?;
    // After a crash, the process manager starts the installed binary. That is expected.
    let is_supervised = probe.process.is_some_and(|process| process.supervised);
    let is_installed = expected
        .installed
        .is_none_or(|installed| installed == running);
    if running == before || (is_supervised && is_installed) {
        return None;
    }
    Some(format!(
        "the running binary changed from {} to {}",
        before.short(),
        running.short()
    ))
}

/// Describes an unexpected change of the installed file. Also records in the ledger that this host did not
/// install the new binary, so that `isolation` can replace it if the database is unhealthy.
fn detect_other_installed_binary(context: &mut StepContext, probe: &HealthProbe) -> Option<String> {
    let installed = probe.database.installed?;
    let before = context.ledger.expected.installed?;
    if installed == before {
        return None;
    }
    context.ledger.binaries.external = Some(installed);
    Some(format!(
        "the installed binary changed from {} to {}",
        before.short(),
        installed.short()
    ))
}

/// Returns the stored probe if it is recent enough to justify a disruptive step. Otherwise requests a
/// new probe, and returns `None`.
pub(super) fn recent_probe(context: &mut StepContext) -> Option<HealthProbe> {
    let now_ms = context.now.ms;
    let recent = context
        .fresh_probe()
        .filter(|probe| probe.age_ms(now_ms) <= PROBE_AGE_MAX.0);
    if recent.is_none() {
        context.request_probe();
    }
    recent
}

/// Whether the node is in rotation, but the daemon cannot read its health because the daemon's own
/// login or TLS settings are wrong. Such a database may be serving normally, so it must not be treated
/// as unhealthy.
pub(super) const fn serves_unobserved(context: &StepContext, probe: &HealthProbe) -> bool {
    probe.is_access_refused && context.ledger.rotation.ready
}

impl HealthProbe {
    /// Whether the database is healthy and runs `binary`, by both digest and version.
    pub(crate) fn serves(&self, binary: &Binary) -> bool {
        self.database.serves(binary)
    }

    /// Returns the time since the probe finished. The probe began at `at_ms`, and then waited for the
    /// process manager (`inspected_ms`) and for the database (`waited_ms`). If the age included those
    /// waits, a slow manager or database would make every probe too old to act on.
    pub(crate) const fn age_ms(&self, now_ms: u64) -> u64 {
        let asked_ms = self.at_ms.saturating_add(self.inspected_ms);
        now_ms.saturating_sub(asked_ms.saturating_add(self.waited_ms))
    }

    /// Whether the database responds, healthy or not.
    pub const fn responds(&self) -> bool {
        self.database.healthy || self.has_response
    }

    pub(crate) const fn is_down(&self) -> bool {
        self.process.is_none()
    }

    /// Returns the running binary if the database is healthy.
    pub(crate) fn healthy_binary(&self) -> Option<Binary> {
        let database = &self.database;
        match (&database.version, database.digest) {
            (Some(version), Some(digest)) if database.healthy => Some(Binary {
                version: version.clone(),
                digest,
            }),
            _ => None,
        }
    }

    /// Summarizes the probe for an error message.
    pub(crate) fn describe(&self) -> String {
        let reason = self.detail.as_deref().unwrap_or("no reason was given");
        match &self.database {
            _ if self.is_down() => format!("the database is not running ({reason})"),
            _ if self.is_access_refused => format!("the database's health is unknown ({reason})"),
            observed if observed.healthy => {
                let version = observed.version.as_deref().unwrap_or("none");
                format!("the database is healthy with version {version}")
            }
            _ => format!("the database is not healthy ({reason})"),
        }
    }
}

impl Process {
    pub const fn is_same_process(&self, other: &Self) -> bool {
        self.pid == other.pid && self.start_time == other.start_time
    }
}
