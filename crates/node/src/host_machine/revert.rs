//! The `Reverting` phase, which ends work that has not restarted the database: it returns the node to rotation
//! on its unchanged binary, and then reports the work's answer.
//!
//! Its parts run in order: reinstall the running binary if it was swapped, remove the prepared file (the copy
//! of the target beside the install path), run any data check that is due, and undrain the database.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;

use super::action::{BinarySource, Effect};
use super::context::{Flow, StepContext};
use super::data_effect::DataEffect;
use super::input::HealthProbe;
use super::ledger::{Phase, Work};
use super::part::{Progress, RevertPart};
use super::work::answer_if_satisfied;
use super::{data_checks, reports, restart};

const RETRY_INTERVAL: Millis = Millis(1_000);
/// A part is skipped after this many failures, so that it cannot keep the host from reporting its
/// answer. The module `cleanup` retries a skipped undrain later.
const TRIES_MAX: u32 = 3;

/// Starts a revert that ends by reporting `answer`.
pub(super) fn revert_and_answer(context: &mut StepContext, answer: IntentResult) -> Flow {
    begin_revert(context, Some(answer));
    Flow::Continue
}

/// Starts a revert. `answer`, if any, is reported when the node is back in rotation.
pub(super) fn begin_revert(context: &mut StepContext, answer: Option<IntentResult>) {
    let now_ms = context.now.ms;
    context.memory.retry_at_ms = 0;
    context.update_work(|work| {
        work.phase = Phase::Reverting(answer);
        work.since_ms = now_ms;
        work.progress = Progress::at(RevertPart::Prepare);
    });
}

/// Runs the next part of a revert.
pub(super) fn drive_revert(
    context: &mut StepContext,
    work: &Work,
    answer: Option<&IntentResult>,
    probe: &HealthProbe,
) -> Flow {
    if work.progress.failure.is_some() {
        return handle_revert_failure(context, work);
    }
    match RevertPart::from(work.progress.part) {
        part @ (RevertPart::Prepare | RevertPart::Swap) => {
            reinstall_running_binary(context, part, probe)
        }
        RevertPart::ResumeSupervisor => resume_supervisor(context),
        RevertPart::RemovePrepared => match context.ledger.binaries.prepared {
            Some(_) => context.run_for_work(Effect::RemovePrepared),
            None => context.next_part(),
        },
        RevertPart::Undrain => undrain(context, work, probe),
        RevertPart::Done => finish_revert(context, work, answer),
    }
}

/// Runs the data checks that are due, and then undrains the database. If a `Compare` is due but may not run
/// yet, the node stays drained, and the module `cleanup` returns it to rotation later.
fn undrain(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    match data_checks::due_effect(context) {
        Some(effect) if may_run_data_checks(context, work, probe) => {
            context.run_for_work(Effect::Data(effect))
        }
        Some(DataEffect::Compare) => context.next_part(),
        _ if context.ledger.rotation.drained => context.run_for_work(Effect::Undrain),
        _ => context.next_part(),
    }
}

/// Whether a revert may run the data check that is due. The database must be healthy, and must not be
/// known to lack data.
///
/// If the work only stages (downloads) a binary, a due `Compare` must wait. A successful `Compare` would
/// let clients write just before the plan restarts the node. If that restart restores older files, it would
/// lose those writes, and could not proceed until an operator accepted the loss.
fn may_run_data_checks(context: &StepContext, work: &Work, probe: &HealthProbe) -> bool {
    let is_staging = matches!(work.intent.goal, Goal::Stage { .. });
    probe.database.healthy
        && context.ledger.data.missing_data.is_none()
        && !(is_staging && data_checks::is_comparison_due(context))
}

/// If the work has already swapped in another binary, puts the running one back at the install path. The
/// `Prepare` part copies the running binary to the prepared file, and the `Swap` part renames that file. If
/// the work has swapped nothing, the installed file is left alone, even if an operator has replaced it.
fn reinstall_running_binary(
    context: &mut StepContext,
    part: RevertPart,
    probe: &HealthProbe,
) -> Flow {
    let has_swapped = context.ledger.binaries.swapped;
    let Some(running) = probe.database.digest.filter(|_| has_swapped) else {
        return context.skip_to(RevertPart::ResumeSupervisor);
    };
    let Some(probe) = context.fresh_probe() else {
        return Flow::Wait;
    };
    if probe.database.installed == Some(running) {
        return context.skip_to(RevertPart::ResumeSupervisor);
    }
    if part == RevertPart::Prepare {
        context.ledger.binaries.prepared = Some(running);
        let deadlines = context.deadlines();
        return context.run_for_work(Effect::Prepare {
            digest: running,
            from: BinarySource::Running,
            timeout: deadlines.backup,
        });
    }
    // An update must swap before its permit expires. A revert needs no permit, so this swap has no
    // deadline.
    context.run_for_work(Effect::Swap {
        digest: running,
        not_after_ms: None,
        locked: false,
    })
}

/// After a swap, tells the process manager that the database should be running, by requesting a start
/// of the binary that already runs.
///
/// The work may have requested a stop that the process ignored. The manager would still want the
/// database stopped, and would leave it down after its next exit.
fn resume_supervisor(context: &mut StepContext) -> Flow {
    if !context.ledger.binaries.swapped {
        return context.next_part();
    }
    let Some(probe) = context.fresh_probe() else {
        return Flow::Wait;
    };
    match probe.database.digest {
        Some(running) if probe.database.installed == Some(running) => {
            context.run_for_work(restart::unplanned_start(context, running))
        }
        _ => context.next_part(),
    }
}

/// Retries a failed part after a delay, or skips it after `TRIES_MAX` failures.
fn handle_revert_failure(context: &mut StepContext, work: &Work) -> Flow {
    if work.progress.failed_attempts >= TRIES_MAX {
        let resume_part = match RevertPart::from(work.progress.part) {
            // Without a prepared file, there is nothing to swap.
            RevertPart::Prepare => RevertPart::ResumeSupervisor.into(),
            _ => work.progress.part.following(),
        };
        context.update_work(|work| {
            work.progress = Progress::at(resume_part);
        });
        return Flow::Continue;
    }
    context.retry_after(RETRY_INTERVAL)
}

/// Makes the node ready and reports the answer.
fn finish_revert(context: &mut StepContext, work: &Work, answer: Option<&IntentResult>) -> Flow {
    let answer = match answer {
        // These answers state that the database is healthy, but were chosen before the revert.
        Some(
            IntentResult::AlreadyOnTarget
            | IntentResult::RolledBack { .. }
            | IntentResult::Recovered,
        ) => {
            let Some(probe) = context.fresh_probe() else {
                return Flow::Wait;
            };
            Some(recheck_healthy_answer(context, work, &probe))
        }
        answer => answer.cloned(),
    };
    context.set_ready(true);
    match answer {
        Some(answer) => reports::report_answer(context, answer),
        None => context.ledger.work = None,
    }
    Flow::Continue
}

/// Returns the answer that fits the database's current health. The cluster would treat a healthy answer from
/// an unhealthy node as a failure, whereas `GrantReturned` only gives up the node's turn.
fn recheck_healthy_answer(context: &StepContext, work: &Work, probe: &HealthProbe) -> IntentResult {
    if let Some(answer) = answer_if_satisfied(context, &work.intent, probe) {
        return answer;
    }
    let health = probe.describe();
    let reason = format!("the node became unhealthy while returning to service: {health}");
    IntentResult::GrantReturned { reason }
}
