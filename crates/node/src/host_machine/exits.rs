//! Handles unplanned exits of a database that an update has restarted.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::observation::{Notice, Report, UnsavedExit};
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::context::StepContext;
use super::input::{HealthProbe, Process};
use super::ledger::{Ledger, Work};
use super::reports;

/// This many crashes fail verification immediately, without waiting for the timeout.
const CRASHES_MAX: u64 = 3;

/// The crashes of one binary. A process that no probe has seen is not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crashes {
    binary: Option<Digest>,
    count: u32,
    latest: Process,
}

impl Ledger {
    /// Returns how often the current binary has crashed since a plan started it.
    pub fn crash_count(&self) -> u32 {
        let crashes = self.crashes.filter(|it| it.binary == self.expected.digest);
        crashes.map_or(0, |it| it.count)
    }
}

/// Records that the expected process has gone. No process is expected after a planned stop or a
/// reboot, so neither counts. Nor does the start that follows an operator's stop.
pub(super) fn record(context: &mut StepContext, probe: &HealthProbe) {
    let expected = context.ledger.expected.process;
    let Some(expected) = expected.filter(|_| !context.ledger.is_stopped_on_request()) else {
        return;
    };
    count_crash(context, expected, probe);
    let (step, memory) = (context.ledger.step(), &mut *context.memory);
    match probe.process {
        None if step == Some(Step::Verifying) => {
            memory.first_exit_ms.get_or_insert(probe.at_ms);
        }
        // The restart of an unsupervised process is reported as an external change.
        Some(process) if process.supervised && !process.is_same_process(&expected) => {
            memory.has_unreported_restart |= step > Some(Step::Verifying);
        }
        _ => {}
    }
}

/// Counts the exit of the `expected` process once, unless a plan or an operator has asked for it.
fn count_crash(context: &mut StepContext, expected: Process, probe: &HealthProbe) {
    let is_expected = |process: Process| process.is_same_process(&expected);
    let is_counted = context
        .ledger
        .crashes
        .is_some_and(|it| is_expected(it.latest));
    let is_requested = matches!(
        context.ledger.step(),
        Some(Step::Restarting | Step::Drained)
    ) || probe.manager.stopped_by_operator
        || probe.manager.started_on_request && !probe.is_down();
    if probe.process.is_some_and(is_expected) || is_counted || is_requested {
        return;
    }
    context.ledger.crashes = Some(Crashes {
        binary: context.ledger.expected.digest,
        count: context.ledger.crash_count().saturating_add(1),
        latest: expected,
    });
    report_unsaved(context, UnsavedExit::Crash);
}

/// Has the exit recorded in the node's plan, if one is active.
pub(super) fn report_unsaved(context: &mut StepContext, exit: UnsavedExit) {
    let applied = context.memory.applied.as_ref();
    if applied.is_some_and(|it| it.is_plan_active) {
        reports::report(context, Report::Noticed(Notice::Exited(exit)));
    }
}

/// Reports a restart after verification, once the database is healthy again. The soak starts over
/// and may pass, so nothing else would show the restart to an operator.
pub(super) fn report_recovery(context: &mut StepContext) {
    let memory = &mut *context.memory;
    let Some(probe) = memory.probe.as_ref().filter(|it| it.database.healthy) else {
        return;
    };
    let is_verified = context.ledger.step() > Some(Step::Verifying);
    if std::mem::take(&mut memory.has_unreported_restart) && is_verified {
        // The restart may have fallen between two healthy probes.
        memory.healthy_since_ms = memory.healthy_since_ms.map(|_| probe.at_ms);
        let mut detail = "the database restarted unexpectedly after verification".to_owned();
        if let Some(cause) = &probe.manager.failure {
            detail += &format!("; {cause}");
        }
        reports::report(context, Report::Noticed(Notice::ActedIsolated { detail }));
    }
}

/// Returns why the exits so far fail verification, if they do.
pub(super) fn verification_failure(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Option<String> {
    if count_crashes(context, work, probe) >= CRASHES_MAX {
        return Some(format!(
            "the database restarted unexpectedly {CRASHES_MAX} times during verification"
        ));
    }
    // A process manager that delays its restarts, or has given up, does not reach that count.
    let grace = work.intent.deadlines.health_grace;
    let since_exit_ms = probe.at_ms.saturating_sub(context.memory.first_exit_ms?);
    (probe.is_down() && since_exit_ms > grace.0).then(|| {
        format!("the database exited during verification, and is not running {grace} later")
    })
}

/// Counts the crashes during verification. It also uses the process manager's count, because
/// probes rarely see a process that exits at startup.
fn count_crashes(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> u64 {
    let probed_restarts = context.memory.restarts.iter();
    let probed_restarts = probed_restarts
        .filter(|(at_ms, _)| *at_ms > work.since_ms)
        .count();
    // An earlier probe lacks the attempts to start the binary while its files were being prepared.
    if probe.at_ms < work.since_ms {
        return probed_restarts as u64;
    }
    let count = probe.manager.restarts;
    let baseline = *context.memory.restart_count_baseline.get_or_insert(count);
    (probed_restarts as u64).max(count.saturating_sub(baseline))
}
