//! Keeps the host's own firewall rules from prolonging an outage, and keeps a release from being blamed
//! for a fault of the host.
//!
//! During a restart, firewall rules (the *fence*) keep clients away from the database until its data
//! has been checked. This file makes three decisions about a restart that goes wrong:
//!
//! - `Host::is_restart_progressing` reports whether it still makes sense for clients to wait.
//! - If even the previous binary fails to start in a rollback, the rules may be the cause. The host
//!   then *steps aside*: it makes one *last attempt* to start the database without them.
//! - If that attempt succeeds, or the previous binary fails just as the release did, the host reports
//!   that the release is not at fault, so that it is not quarantined.
//!
//! `docs/internals/data-checks.md` describes the fence.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::Report;
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::context::{Flow, StepContext};
use super::ledger::{EffectOwner, Phase, Work};
use super::memory::{Host, Memory};
use super::part::RestartPart;
use super::{failure, reports, restart};

/// How long clients wait for the leader to order the rollback of a failed update.
const ROLLBACK_WAIT_MS: u64 = 5_000;
const RULES_WERE_THE_CAUSE: &str = "the previous binary started only without the firewall rules of \
    aegis-updates, so they caused the failure, and not the release. See docs/reference/clients.md";
const HOST_IS_THE_CAUSE: &str = "the previous binary does not start on its own files either, so the cause \
    is on this host, and not in the release";

/// A rollback's last attempt, which starts the database without the firewall rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastAttempt {
    /// The start runs next, in place of the current step.
    Due,
    /// The process has started. There is no further attempt if it fails.
    Started,
}

impl Host {
    /// Whether the host is working on a restart, or expects its rollback. If not, it has given up, and
    /// clients should no longer wait for the database.
    pub fn is_restart_progressing(&self, now_ms: u64) -> bool {
        let in_flight = self.ledger.in_flight.as_ref();
        let is_recovering = in_flight.is_some_and(|it| it.owner == EffectOwner::IsolatedRecovery);
        // The host is restarting the database or restoring an earlier binary outside any plan, usually
        // because it has lost contact with the quorum.
        if is_recovering || self.ledger.is_restoring() {
            return true;
        }
        let Some(work) = &self.ledger.work else {
            return false;
        };
        // A daemon that has just started has no cluster state yet, and assumes that the plan is active.
        let applied = self.memory.applied.as_ref();
        let is_plan_active = applied.is_none_or(|applied| applied.is_plan_active);
        match work.phase {
            // A node that an operator has only drained stays at `Drained`, and no restart follows. Every
            // other step counts as progress.
            Phase::At(step) => step != Step::Drained,
            Phase::Reverting(_) => true,
            // The work has not begun, and waits for a permit, which only an active plan grants.
            Phase::Accepted => is_plan_active,
            Phase::Answered { .. } => {
                // If an update has just ended, the leader may be about to order its rollback. If the
                // work was itself a rollback, no further restart is expected.
                let has_just_ended = now_ms.saturating_sub(work.since_ms) < ROLLBACK_WAIT_MS;
                is_plan_active && !work.is_rollback() && has_just_ended
            }
        }
    }
}

/// Whether a failure of `class` in `step` means that the binary has failed to start, or keeps exiting.
fn has_not_started(context: &StepContext, work: &Work, step: Step, class: Class) -> bool {
    match (step, class) {
        (Step::Restarting, Class::LauncherActivationFailed) => {
            // If the data checks have refused the start, the binary was never executed.
            let failure = work.progress.failure.as_ref();
            let was_attempted = failure.is_some_and(|failure| !failure.is_refusal);
            RestartPart::from(work.progress.part) == RestartPart::Start && was_attempted
        }
        // Verification also fails if the process is slow or lacks data. Those are not failed starts, so
        // only an exit counts.
        (Step::Verifying, Class::HealthGateFailed) => {
            context.ledger.data.missing_data.is_none() && has_exited(context.memory)
        }
        _ => false,
    }
}

/// Whether the process that this host started has exited since: the database is down or has crashed, or
/// the process manager's restart count is above its value at that start (the `baseline`).
fn has_exited(memory: &Memory) -> bool {
    let Some(probe) = &memory.probe else {
        return false;
    };
    let baseline = memory.exits.restart_count_baseline;
    let was_restarted = baseline.is_some_and(|baseline| probe.manager.restarts > baseline);
    probe.is_down() || was_restarted || memory.has_crashed(probe)
}

/// Whether the work is a rollback that starts the last verified binary on the files that this binary
/// wrote itself. Neither the binary nor the data can then explain a failed start.
fn starts_on_own_files(work: &Work) -> bool {
    let protection = work.restart.protection;
    protection.is_some_and(|protection| protection.may_step_aside)
}

/// Schedules the last attempt instead of failing the work, if the firewall rules may have caused the
/// failure. Returns `None` if the work must fail.
///
/// The rules are suspected only if they are in place (`holds_writes`), and the binary has failed to start
/// on its own files. The host must also be free to repeat a start without the leader (`is_independent`),
/// which it is not in a hard fork or after the restore of a database backup.
pub(super) fn step_aside(context: &mut StepContext, step: Step, class: Class) -> Option<Flow> {
    let work = context.work()?;
    let is_fenced = context.ledger.data.holds_writes;
    let has_attempt_left = work.restart.last_attempt.is_none();
    let may_try =
        is_fenced && has_attempt_left && starts_on_own_files(work) && work.is_independent();
    if !may_try || !has_not_started(context, work, step, class) {
        return None;
    }
    context.update_work(|work| {
        work.restart.last_attempt = Some(LastAttempt::Due);
        work.progress.failure = None;
    });
    Some(Flow::Continue)
}

/// Runs the start of a last attempt that is due. If that start returns an error, the attempt stays due,
/// and the next call fails the work with that error. Returns `None` if no attempt is due.
pub(super) fn drive_last_attempt(
    context: &mut StepContext,
    work: &Work,
    step: Step,
) -> Option<Flow> {
    if work.restart.last_attempt != Some(LastAttempt::Due) {
        return None;
    }
    let target = work.target_digest()?;
    Some(match &work.progress.failure {
        Some(failure) => {
            failure::fail_with_effect_error(context, step, Class::LauncherActivationFailed, failure)
        }
        None => context.run_for_work(restart::planned_start(work, target)),
    })
}

/// Records that the last attempt has started a process, and restarts the health verification and its
/// timeout for that process.
pub(super) fn last_attempt_started(context: &mut StepContext) {
    let now_ms = context.now.ms;
    context.update_work(|work| {
        work.restart.last_attempt = Some(LastAttempt::Started);
        work.since_ms = now_ms;
    });
    context.memory.begin_verification();
}

/// Compares the failure of an update with that of its rollback. Runs whenever work fails.
///
/// If an update's release has failed to start, this stores the plan's ID in `failed_start_in`. If the
/// previous binary then also fails to start in the same plan's rollback, this reports that the host is at
/// fault, and not the release. The previous binary must have been started on its own files, because files
/// that the release has changed could explain the second failure.
pub(super) fn compare_failed_starts(context: &mut StepContext, step: Step, class: Class) {
    let Some(work) = context.work() else {
        return;
    };
    // A last attempt is made only after a failed start, so it counts as a failed start too.
    let has_failed_to_start =
        has_not_started(context, work, step, class) || work.restart.last_attempt.is_some();
    let failure = work.progress.failure.as_ref();
    let is_daemon_at_fault = failure.is_some_and(|failure| failure.is_own);
    // The failure says nothing about the binary if the daemon caused it. A plan that only restarts the
    // node (`intent.restart`) has a single binary, so there is nothing to compare.
    let is_evidence = has_failed_to_start && !is_daemon_at_fault && !work.intent.restart;
    let plan = work.intent.plan;
    if !matches!(work.intent.goal, Goal::Rollback { .. }) {
        context.memory.failed_start_in = is_evidence.then_some(plan);
        return;
    }
    let has_release_failed_too = context.memory.failed_start_in == Some(plan);
    if is_evidence && has_release_failed_too && starts_on_own_files(work) {
        spare_release(context, HOST_IS_THE_CAUSE);
    }
}

/// Reports that the firewall rules caused the failure, because the database started once they were
/// removed.
pub(super) fn report_own_fault(context: &mut StepContext) {
    spare_release(context, RULES_WERE_THE_CAUSE);
}

/// Sends two reports: a note that gives the operator the reason `why`, and `Report::SteppedAside`, which
/// tells the leader not to quarantine the release. That report is used for both causes, whether or not
/// the host has stepped aside.
fn spare_release(context: &mut StepContext, why: &'static str) {
    let findings = vec![NodeFinding::notice(why)];
    reports::report(context, Report::data(findings, false));
    reports::report(context, Report::SteppedAside);
}
