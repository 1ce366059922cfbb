//! Keeps the host's own firewall rules from becoming the outage (R17 and R18 in
//! `docs/internals/invariants.md`).

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::Report;
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::context::{Flow, StepContext};
use super::ledger::{EffectOwner, Phase, Work};
use super::memory::Host;
use super::part::RestartPart;
use super::{reports, swap, work};

/// How long clients wait for the leader to order the rollback of a failed update.
const ROLLBACK_WAIT_MS: u64 = 5_000;
const STEPPED_ASIDE: &str = "the previous binary started only without the firewall rules of \
    aegis-updates, so they caused the failure, and not the release. See docs/reference/clients.md";
const FAILS_ALIKE: &str = "the previous binary does not start on its own files either, so the cause \
    is on this host, and not in the release";

/// A rollback's last attempt, which starts the database without the firewall rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LastAttempt {
    Due,
    Started,
}

impl Host {
    /// Whether the host is working on a restart, or expects its rollback. If not, it has given up.
    pub fn is_restart_progressing(&self, now_ms: u64) -> bool {
        let (ledger, memory) = (&self.ledger, &self.memory);
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < ROLLBACK_WAIT_MS;
        let is_plan_active = memory.applied.as_ref().is_none_or(|it| it.is_plan_active);
        let owner = ledger.in_flight.as_ref().map(|it| it.owner);
        owner == Some(EffectOwner::IsolatedRecovery)
            || ledger.is_restoring()
            || ledger.work.as_ref().is_some_and(|work| match work.phase {
                Phase::At(step) => step != Step::Drained,
                Phase::Reverting(_) => true,
                Phase::Accepted => is_plan_active,
                Phase::Answered { .. } => {
                    is_plan_active && !work.is_rollback() && is_recent(work.since_ms)
                }
            })
    }
}

/// Whether this failure means that the binary has failed to start, or keeps exiting.
fn has_not_started(context: &StepContext, work: &Work, step: Step, class: Class) -> bool {
    match (step, class) {
        (Step::Restarting, Class::LauncherActivationFailed) => {
            RestartPart::from(work.progress.part) == RestartPart::Start
                && work
                    .progress
                    .failure
                    .as_ref()
                    .is_some_and(|it| !it.is_refusal)
        }
        // A process that is only slow would also recover with the rules.
        (Step::Verifying, Class::HealthGateFailed) => {
            let memory = &context.memory;
            let Some(probe) = &memory.probe else {
                return false;
            };
            let was_restarted = memory
                .exits
                .restart_count_baseline
                .is_some_and(|it| probe.manager.restarts > it);
            context.ledger.data.missing_data.is_none()
                && (probe.is_down() || was_restarted || memory.has_crashed(probe))
        }
        _ => false,
    }
}

/// Schedules the last attempt instead of this failure, if the rules may have caused it.
pub(super) fn step_aside(context: &mut StepContext, step: Step, class: Class) -> Option<Flow> {
    let (ledger, work) = (&*context.ledger, context.work()?);
    let has_not_started = has_not_started(context, work, step, class);
    let may_step_aside = work.restart.protection.is_some_and(|it| it.may_step_aside)
        && work.restart.last_attempt.is_none()
        && !work.intent.hard_fork
        && work.intent.backup_to_restore.is_none();
    (has_not_started && may_step_aside && ledger.data.holds_writes).then(|| {
        context.update_work(|it| {
            (it.restart.last_attempt, it.progress.failure) = (Some(LastAttempt::Due), None)
        });
        Flow::Continue
    })
}

/// Makes the last attempt if it is due.
pub(super) fn drive_last_attempt(
    context: &mut StepContext,
    work: &Work,
    step: Step,
) -> Option<Flow> {
    let target = work.intent.goal.target_binary()?.digest;
    (work.restart.last_attempt == Some(LastAttempt::Due)).then(|| match &work.progress.failure {
        Some(failure) => {
            work::fail_with_effect_error(context, step, Class::LauncherActivationFailed, failure)
        }
        None => context.run_for_work(swap::planned_start(work, target)),
    })
}

/// Gives the process of the last attempt a verification of its own.
pub(super) fn last_attempt_started(context: &mut StepContext) {
    let now_ms = context.now.ms;
    context.update_work(|it| {
        (it.restart.last_attempt, it.since_ms) = (Some(LastAttempt::Started), now_ms)
    });
    context.memory.begin_verification();
}

/// Spares a release that has failed to start if its rollback ends in the same way (R14). On files that
/// the release may have changed, the previous binary's failure would be no evidence.
pub(super) fn compare_failed_starts(context: &mut StepContext, step: Step, class: Class) {
    let Some(work) = context.work() else {
        return;
    };
    let has_failed = (has_not_started(context, work, step, class)
        || work.restart.last_attempt.is_some())
        && work.progress.failure.as_ref().is_none_or(|it| !it.is_own);
    let plan = (has_failed && !work.intent.restart).then_some(work.intent.plan);
    let has_own_files = work.restart.protection.is_some_and(|it| it.may_step_aside);
    if !matches!(work.intent.goal, Goal::Rollback { .. }) {
        context.memory.failed_start_in = plan;
    } else if has_own_files && plan.is_some() && plan == context.memory.failed_start_in {
        spare_release(context, FAILS_ALIKE);
    }
}

/// Reports that the database has recovered once the rules were gone.
pub(super) fn report_own_fault(context: &mut StepContext) {
    spare_release(context, STEPPED_ASIDE);
}

fn spare_release(context: &mut StepContext, why: &'static str) {
    let findings = vec![NodeFinding::notice(why)];
    reports::report(context, Report::data(findings, false));
    reports::report(context, Report::SteppedAside);
}
