//! Notices from health probes that the database has exited, and decides when exits fail an update.
//!
//! Each start and exit is written to `Ledger::runs`, the history of the database's processes. After an
//! update's restart, *verification* waits for the new process to become healthy, and the *soak* then
//! checks that it stays healthy for a set time. A process is *supervised* if its process manager restarts
//! it after a crash.

use aegis_updates_model::fleet::observation::{Notice, Report, UnsavedExit};
use aegis_updates_model::plans::progress::Step;

use super::context::StepContext;
use super::health_streak::HealthStreak;
use super::input::{HealthProbe, Process};
use super::ledger::Work;
use super::reports;
use super::runs::Cause;

/// This many crashes fail verification immediately, without waiting for the timeout.
const CRASHES_MAX: u64 = 3;

/// What this daemon has seen of the database's exits. It is kept only in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExitWatch {
    /// The latest process that a probe of this daemon has found.
    pub last_seen_process: Option<Process>,
    /// The process manager's count of automatic restarts at the first probe of the verification.
    /// `count_crashes` subtracts it from later counts.
    pub restart_count_baseline: Option<u64>,
    /// When the new process was first found to have exited during verification.
    pub first_exit_ms: Option<u64>,
    /// The database has restarted after verification, and `report_recovery` has yet to report the
    /// restart.
    pub has_unreported_restart: bool,
}

/// Compares the probed process with the one that the ledger expects, and records an exit or a start. The
/// ledger expects no process after the host's own stop or a reboot, so neither counts as an exit here.
pub(super) fn record(context: &mut StepContext, probe: &HealthProbe) {
    let expected_binary = context.ledger.expected.digest;
    if let Some(expected) = context.ledger.expected.process {
        let runs = &mut context.ledger.runs;
        // A ledger that was loaded from disk may expect a process that is missing from `runs`. Add the
        // process, so that its exit can be recorded.
        if !runs.is_latest(expected) {
            runs.record_running(expected, expected_binary, probe.at_ms);
        }
        let is_running = probe
            .process
            .is_some_and(|it| it.is_same_process(&expected));
        if !is_running {
            record_exit(context, expected, probe);
        }
    }
    if let Some(process) = probe.process {
        let binary = probe.database.digest.or(expected_binary);
        context
            .ledger
            .runs
            .record_running(process, binary, probe.at_ms);
        context.memory.exits.last_seen_process = Some(process);
    }
}

/// Records that `exited` is gone, and updates `ExitWatch`. Every probe calls this again until a new
/// process is found, but a possible crash is reported only once per process.
fn record_exit(context: &mut StepContext, exited: Process, probe: &HealthProbe) {
    let cause = find_cause(context, exited, probe);
    context.ledger.runs.record_end(cause, probe.at_ms);
    // An operator has stopped the database. Until it is back, an exit is no fault of the release, so it
    // is not reported as a crash.
    if context.ledger.is_stopped_on_request() {
        return;
    }
    let may_be_crash = matches!(cause, Cause::Crash | Cause::Unknown);
    // `record_possible_crash` returns true only the first time for each process.
    if may_be_crash && context.ledger.runs.record_possible_crash() {
        report_unsaved(context, UnsavedExit::Crash);
    }
    let step = context.ledger.step();
    match probe.process {
        None if step == Some(Step::Verifying) => {
            let exits = &mut context.memory.exits;
            exits.first_exit_ms.get_or_insert(probe.at_ms);
        }
        // The process manager has started a new process. If that happened after verification, flag it for
        // `report_recovery`. An unsupervised new process was started from outside aegis-updates, which
        // other code reports as an external change.
        Some(process) if process.supervised => {
            context.memory.exits.has_unreported_restart |= is_past_verification(step);
        }
        _ => {}
    }
}

const fn is_past_verification(step: Option<Step>) -> bool {
    matches!(step, Some(Step::Rejoining | Step::Soaking))
}

/// Returns what this probe shows about why `exited` is gone.
///
/// A missing process does not prove a crash, because no process runs for a moment during `systemctl
/// restart` either. A crash is certain only if the process manager has started the next process
/// automatically.
fn find_cause(context: &StepContext, exited: Process, probe: &HealthProbe) -> Cause {
    let manager = &probe.manager;
    let has_successor = !probe.is_down();
    // PM2's restart count also includes the restarts that an operator has requested. `started_on_request`
    // identifies those, but only by comparing PM2's data on two successive processes. A crash is
    // therefore proven only if this daemon has probed both the old process and its successor.
    let last_seen = context.memory.exits.last_seen_process;
    let has_seen_both = has_successor && last_seen.is_some_and(|it| it.is_same_process(&exited));
    match context.ledger.step() {
        Some(Step::Restarting) => Cause::Host,
        // `Drained` is the step of an operator's drain, in which the operator may stop the database.
        Some(Step::Drained) => Cause::Operator,
        _ if manager.stopped_by_operator => Cause::Operator,
        _ if has_successor && manager.started_on_request => Cause::Operator,
        _ if has_seen_both && manager.restarts > 0 => Cause::Crash,
        _ => Cause::Unknown,
    }
}

/// Reports to the cluster that the database exited without a confirmed save of its data, so that the
/// node's plan records it. Does nothing outside an active plan.
pub(super) fn report_unsaved(context: &mut StepContext, exit: UnsavedExit) {
    let applied = context.memory.applied.as_ref();
    if applied.is_some_and(|it| it.is_plan_active) {
        reports::report(context, Report::Noticed(Notice::Exited(exit)));
    }
}

/// Reports a restart after verification, once the database is healthy again. The soak starts over and may
/// still pass, so without this report an operator would never learn of the restart.
pub(super) fn report_recovery(context: &mut StepContext) {
    let memory = &mut *context.memory;
    let Some(probe) = memory.probe.as_ref().filter(|it| it.database.healthy) else {
        return;
    };
    let has_restarted = std::mem::take(&mut memory.exits.has_unreported_restart);
    if has_restarted && is_past_verification(context.ledger.step()) {
        // The soak measures from `since_ms`. Reset it here, because a quick restart can fall between two
        // probes, so that neither finds the database unhealthy.
        if let HealthStreak::Good { since_ms, .. } = &mut memory.health {
            *since_ms = probe.at_ms;
        }
        let mut detail = "the database restarted unexpectedly after verification".to_owned();
        if let Some(cause) = &probe.manager.failure {
            detail += &format!("; {cause}");
        }
        // Despite its name, `ActedIsolated` serves for any notice that writes free text to the journal.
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
    // If the process manager delays its restarts or has given up, the crashes never reach `CRASHES_MAX`.
    // Verification therefore also fails if the database is down once `health_grace` has passed since its
    // first exit.
    let grace = work.intent.deadlines.health_grace;
    let first_exit_ms = context.memory.exits.first_exit_ms?;
    let since_exit_ms = probe.at_ms.saturating_sub(first_exit_ms);
    (probe.is_down() && since_exit_ms > grace.0).then(|| {
        format!("the database exited during verification, and is not running {grace} later")
    })
}

/// Counts the crashes during verification. It also uses the process manager's count, because
/// probes rarely see a process that exits at startup.
fn count_crashes(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> u64 {
    let probed_restarts = context.memory.restarts.iter();
    let probed_restarts = probed_restarts
        .filter(|restart| restart.at_ms > work.since_ms)
        .count();
    // Verification began at `work.since_ms`. An older probe must not set `restart_count_baseline`. The
    // manager may have tried to start the binary after that probe, while the host still kept it from
    // running, and those failed attempts would be counted as crashes.
    if probe.at_ms < work.since_ms {
        return probed_restarts as u64;
    }
    let count = probe.manager.restarts;
    let exits = &mut context.memory.exits;
    let baseline = *exits.restart_count_baseline.get_or_insert(count);
    (probed_restarts as u64).max(count.saturating_sub(baseline))
}
