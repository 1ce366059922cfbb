//! Detects changes to the database that aegis-updates did not make, such as a package upgrade that replaces
//! the binary.
//!
//! The ledger records which process and binaries the host *expects*, and each probe is compared with that.
//! After one of the host's own effects, `effect_results` updates the expectation instead. This module only
//! records and describes a change, and `isolation` decides whether to react.

use super::context::StepContext;
use super::input::HealthProbe;
use super::ledger::{KnownDatabase, Work};

/// Describes, once, a change of the process, running binary or installed binary that this host
/// did not make.
pub(super) fn detect(context: &mut StepContext, probe: &HealthProbe) -> Option<String> {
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
