//! Schedules the checks that detect data loss during a node's update. The top row shows the
//! update's steps, and the row below it the `DataEffect` that runs in each.
//!
//! ```text
//! Staging     BackingUp              Restarting                    Verifying
//! Rehearse -> Protect             -> stop, copy, restore, start -> Compare -> Replay -> in rotation
//!             (shut clients out,                                      |
//!              count, decide)                                         +-> less data: stay drained
//! ```
//!
//! The host stores the writes that peers replicate to the node during its restart, and replays them
//! afterwards. `Compare` checks the record counts against those from before the stop. From `Protect`
//! on, the node is *unverified*, and no path returns it to rotation before a `Compare` has passed.
//!
//! `data::procedure` implements the effects. The `Work` is the host's progress on its current intent, and
//! the *target* is the binary that it starts. If the intent has no data policy (the plan's options for the
//! data checks), the effects are all skipped.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{Notice, Report, UnsavedExit};
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::review::Risk;
use aegis_updates_model::plans::version::is_below;
use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::input::{EffectOutput, Failure, FailureKind};
use super::ledger::Work;
use super::{exits, failure, fence, reports};

const RETRY_PAUSE: Millis = Millis(500);
/// The most attempts at a `Rehearse` or a `Protect` whose failure may be temporary.
const ATTEMPTS_MAX: u32 = 3;

/// The ledger's record of which data checks the node still needs. It outlasts the work, because
/// the node must stay out of rotation until they pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataVerification {
    /// Writes that peers replicated while the database was down may be stored, waiting for a
    /// `Replay`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_writes: bool,
    /// The database may have been restarted, and its data has not been compared since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unverified: bool,
    /// Why the last comparison failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_data: Option<String>,
}

/// An effect that belongs to the data checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataEffect {
    /// Tries the target on a copy of the data. Fails if it would lose data that is not accepted.
    Rehearse(DataTask),
    /// Shuts clients out, counts the data and decides what to restore. Fails if data would be lost.
    Protect(DataTask),
    /// Counts the data again. A `Permanent` failure means that data is missing.
    Compare,
    /// Delivers the stored writes, and lets clients and peers reach the database again. It has two more
    /// duties:
    ///
    /// - It tells the data checks that the ledger has recorded the losses that `Compare` reported, so that
    ///   they stop reporting those losses.
    /// - It waits for the commands that the process manager runs after a start, such as systemd's
    ///   `ExecStartPost=`. A `Permanent` failure means that one of those commands failed.
    Replay,
}

/// The output of a successful data effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataOutcome {
    /// The protections that are now in effect. Two effects set this: `Protect`, and the effect that exports
    /// the database's secrets before a reboot.
    pub protection: Protection,
    /// Findings for the operator.
    pub notes: Vec<NodeFinding>,
    /// Replicated writes were dropped, so the plan must pause.
    pub pause: bool,
    pub lost: Vec<LostData>,
    /// What the operator should expect of the node next. Only the export before a reboot sets this.
    pub outlook: Option<Outlook>,
    /// The host has *stepped aside*: in a rollback, the database failed to start while firewall rules shut
    /// clients out, so the host removed the rules and started it again. Only `Replay` sets this.
    pub has_stepped_aside: bool,
    /// A database process has exited, and nothing confirms that it saved its data first.
    pub has_unsaved_exit: bool,
}

impl DataOutcome {
    /// Converts the findings of a rehearsal, and marks those that an operator should review as a risk.
    /// The cluster decides whether the plan pauses for them.
    ///
    /// The finding `RequestsWillFail` predicts that the restart will take longer than clients can wait.
    /// Other load on the machine inflates that prediction, so the finding counts as a risk only if
    /// `will_fail_requests` is set, which means that the prediction holds without that load.
    pub fn from_rehearsal(findings: &[Finding], will_fail_requests: bool) -> Self {
        // `ValuesNotCompared` means that the old binary failed in the rehearsal, on its own data.
        let is_old_broken = findings.contains(&Finding::ValuesNotCompared);
        let mut outcome = Self::from_findings(findings);
        for (finding, note) in findings.iter().zip(&mut outcome.notes) {
            let risk = match finding {
                // An empty list means that the old binary did not start on the files that the new release
                // left. If the old binary also fails on its own data, the new release is not to blame.
                Finding::RollbackWouldLose(losses) if losses.is_empty() && is_old_broken => {
                    continue;
                }
                Finding::RollbackWouldLose(_) => Risk::RollbackLoss,
                Finding::RequestsWillFail { .. } if will_fail_requests => Risk::RequestsWillFail,
                _ => continue,
            };
            note.kind = FindingKind::NeedsReview { risk };
        }
        outcome
    }

    pub fn from_findings(findings: &[Finding]) -> Self {
        let lost = findings.iter().filter_map(|finding| match finding {
            Finding::Lost(lost) => Some(lost.clone()),
            _ => None,
        });
        Self {
            notes: findings.iter().map(NodeFinding::from).collect(),
            lost: lost.collect(),
            has_unsaved_exit: findings.contains(&Finding::UnsavedExit),
            ..Self::default()
        }
    }
}

impl From<Objection> for Failure {
    fn from(objection: Objection) -> Self {
        let kind = match &objection {
            Objection::NotRehearsed(why)
            | Objection::Failed(why)
            | Objection::ConversionNotRehearsed { why, .. }
            | Objection::NotConverted { why, .. }
                if why.is_disk_full() =>
            {
                FailureKind::DiskFull
            }
            Objection::NotRehearsed(why)
            | Objection::Failed(why)
            | Objection::ConversionNotRehearsed { why, .. }
            | Objection::WouldMissWrites { why, .. }
                if why.may_pass() =>
            {
                FailureKind::Transient
            }
            Objection::NotVerified(_) | Objection::NotConverted { .. } => FailureKind::Transient,
            _ => FailureKind::Permanent,
        };
        Self {
            // Only missing data is evidence against the release. Any other failure is the host's own.
            is_own: !matches!(objection, Objection::Missing(_)),
            is_refusal: matches!(objection, Objection::WouldLose { .. }),
            ends_with_process: matches!(
                objection,
                Objection::WouldLose {
                    is_only_in_memory: true,
                    ..
                }
            ),
            required_options: objection.required_options().map(Box::new),
            ..Self::new(kind, objection.to_string())
        }
    }
}

/// Which protections are in effect for one restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// The comparison is still due.
    #[serde(rename = "compares")]
    pub comparison_due: bool,
    /// The database must stay down while its data is copied or restored.
    pub stays_down: bool,
    /// Clients are shut out or replicated writes are stored, until a `Replay`.
    pub holds_writes: bool,
    /// This restart is a rollback that starts the last verified binary on the files that it wrote itself.
    /// If that start fails, neither the binary nor the data can be the cause, so the host may try again
    /// without the firewall rules that shut clients out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_step_aside: bool,
}

impl DataEffect {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Rehearse(_) => "rehearse",
            Self::Protect(_) => "protect_data",
            Self::Compare => "compare_data",
            Self::Replay => "replay_writes",
        }
    }
}

/// Runs the rehearsal, the last part of staging. Returns `None` if the plan has no data checks.
pub(super) fn rehearse(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let task = data_task(context, work)?;
    Some(match &work.progress.failure {
        Some(failure)
            if failure.kind == FailureKind::Transient
                && work.progress.failed_attempts < ATTEMPTS_MAX =>
        {
            context.retry_after(RETRY_PAUSE)
        }
        Some(failure) => {
            failure::fail_with_effect_error(context, Step::Staging, Class::StagingFailed, failure)
        }
        None => context.run_for_work(Effect::Data(DataEffect::Rehearse(task))),
    })
}

/// Runs `Protect`, the last action before the binary is replaced. Returns `None` if it is done or not
/// needed.
pub(super) fn protect_data(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let task = data_task(context, work).filter(|_| work.restart.protection.is_none())?;
    let effect = begin_protection(context, task);
    Some(context.run_for_work(effect))
}

/// Takes the node out of rotation, and returns the `Protect` effect, which shuts clients out. The ledger
/// first records that a `Compare` and a `Replay` are due. If the daemon crashes during `Protect`, the next
/// daemon therefore still runs both, and the `Replay` lets clients in again.
pub(super) fn begin_protection(context: &mut StepContext, task: DataTask) -> Effect {
    context.set_ready(false);
    context.ledger.data.holds_writes = true;
    context.ledger.data.is_unverified = true;
    Effect::Data(DataEffect::Protect(task))
}

/// Retries a `Protect` whose failure may be temporary. Returns `None` if there is no such failure, or
/// no attempt is left.
///
/// A healthy database gets `ATTEMPTS_MAX` attempts, so that it soon returns to rotation. One that could
/// not serve anyway is retried until the verify timeout.
pub(super) fn retry_protection(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let failure = work.progress.failure.as_ref()?;
    let may_pass = matches!(failure.kind, FailureKind::Transient | FailureKind::DiskFull);
    let has_begun = context.ledger.data.is_unverified;
    if !has_begun || !may_pass {
        return None;
    }
    let probe = context.memory.probe.as_ref();
    let is_healthy = probe.is_some_and(|probe| probe.database.healthy);
    let could_serve = is_healthy && context.ledger.data.missing_data.is_none();
    let has_attempts = work.progress.failed_attempts < ATTEMPTS_MAX;
    let has_time = context.elapsed(work.since_ms) < work.intent.deadlines.verify.0;
    (has_attempts || (has_time && !could_serve)).then(|| context.retry_after(RETRY_PAUSE))
}

/// Called before the host starts the database outside a plan. If the latest work has data checks, takes the
/// node out of rotation until a `Compare` has passed. Otherwise does nothing.
pub(super) fn expect_unplanned_start(context: &mut StepContext) {
    if context
        .work()
        .and_then(|work| data_task(context, work))
        .is_some()
    {
        context.set_ready(false);
        context.ledger.data.is_unverified = true;
    }
}

/// Whether a `Compare` must pass before the node may serve.
pub(super) fn is_comparison_due(context: &StepContext) -> bool {
    let protection = context.work().and_then(|work| work.restart.protection);
    context.ledger.data.is_unverified
        || context.ledger.data.missing_data.is_some()
        || protection.is_some_and(|protection| protection.comparison_due)
}

/// Compares the data and then replays the stored writes, once the restarted database is healthy.
/// Returns `None` when clients may return.
pub(super) fn verify_data(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let effect = due_effect(context)?;
    let Some(failure) = &work.progress.failure else {
        return Some(context.run_for_work(Effect::Data(effect)));
    };
    let deadlines = &work.intent.deadlines;
    let is_comparison = effect == DataEffect::Compare;
    if failure.kind == FailureKind::Permanent {
        // Data is missing, or one of the start's own commands has failed.
        let class = if is_comparison {
            Class::HealthGateFailed
        } else {
            Class::LauncherActivationFailed
        };
        return Some(failure::fail_with_effect_error(
            context,
            Step::Verifying,
            class,
            failure,
        ));
    }
    // Any other failure is retried until the deadline. It is retried at least once, because a single
    // attempt can outlast the deadline. The work then fails as `RejoinFailed`, which does not blame the
    // release.
    let limit_ms = if is_comparison {
        deadlines.verify.0
    } else {
        deadlines.verify.0.saturating_add(deadlines.backup.0)
    };
    let is_late = work.progress.failed_attempts > 1 && context.elapsed(work.since_ms) >= limit_ms;
    Some(if is_late {
        failure::fail_with_effect_error(context, Step::Verifying, Class::RejoinFailed, failure)
    } else {
        context.retry_after(RETRY_PAUSE)
    })
}

/// Returns the effect that must still run before the node returns to rotation. `Replay` waits for
/// `Compare`, because a database with missing data is about to be rolled back, and must not get the
/// stored writes.
pub(super) fn due_effect(context: &StepContext) -> Option<DataEffect> {
    if is_comparison_due(context) {
        return Some(DataEffect::Compare);
    }
    context
        .ledger
        .data
        .holds_writes
        .then_some(DataEffect::Replay)
}

/// Records why a comparison failed, for `status`.
pub(super) fn comparison_failed(context: &mut StepContext, failure: &Failure) {
    // A `Permanent` failure means that data is missing. Any other failure is recorded only outside an
    // update, because an update retries it and reports it if it lasts.
    let is_in_progress = context.ledger.has_unfinished_work();
    if failure.kind == FailureKind::Permanent || !is_in_progress {
        context.ledger.data.missing_data = Some(failure.detail.clone());
    }
}

/// Reports what the data checks have found.
pub(super) fn report_outcome(context: &mut StepContext, outcome: DataOutcome) {
    let DataOutcome { notes, pause, .. } = outcome;
    if outcome.has_unsaved_exit {
        exits::report_unsaved(context, UnsavedExit::Unconfirmed);
    }
    if pause || !notes.is_empty() {
        reports::report(context, Report::data(notes, pause));
    }
    if outcome.has_stepped_aside {
        fence::report_own_fault(context);
    }
    for lost in outcome.lost {
        reports::report(context, Report::Noticed(Notice::DataLost(lost)));
    }
}

/// Records a data effect that succeeded.
pub(super) fn data_effect_done(
    context: &mut StepContext,
    effect: &DataEffect,
    output: &EffectOutput,
) {
    let outcome = match output {
        EffectOutput::Data(outcome) => outcome.clone(),
        _ => DataOutcome::default(),
    };
    let protection = outcome.protection;
    let has_lost = !outcome.lost.is_empty();
    report_outcome(context, outcome);
    match effect {
        DataEffect::Rehearse(_) => {}
        DataEffect::Protect(_) => {
            context.ledger.data.holds_writes = protection.holds_writes;
            context.ledger.data.is_unverified = protection.comparison_due;
            // Store the protection in the work, unless this `Protect` ran for a recovery
            // (`ledger.recovery`), in which the host restores an earlier binary without the leader. If the
            // work is at a step of its own restart, the `Protect` is the work's even during a recovery.
            let is_planned = matches!(
                context.ledger.step(),
                Some(Step::BackingUp | Step::Restarting)
            );
            if context.ledger.recovery.is_none() || is_planned {
                context.update_work(|work| work.restart.protection = Some(protection));
            }
        }
        DataEffect::Compare => {
            context.ledger.data.missing_data = None;
            context.ledger.data.is_unverified = false;
            // `Compare` reports its losses again until a `Replay` confirms that the ledger has them, so
            // schedule a `Replay` even if no writes are stored.
            context.ledger.data.holds_writes |= has_lost;
            context.update_work(|work| {
                if let Some(protection) = &mut work.restart.protection {
                    protection.comparison_due = false;
                }
            });
        }
        DataEffect::Replay => context.ledger.data.holds_writes = false,
    }
}

/// Describes the work to the data checks. Returns `None` if the intent has no data policy, or starts no
/// binary.
fn data_task(context: &StepContext, work: &Work) -> Option<DataTask> {
    let intent = &work.intent;
    let policy = intent.checked_policy()?.clone();
    let target = match &intent.goal {
        Goal::Stage { target, .. }
        | Goal::Update { target, .. }
        | Goal::Rollback { target, .. } => target,
        Goal::Drain | Goal::Revert => return None,
    };
    let is_download = matches!(intent.goal, Goal::Stage { url: Some(_), .. });
    let is_rollback = match intent.goal {
        // Staging without a URL uses a binary that the host already has. That is a rollback, unless the
        // plan only restarts the current binary.
        Goal::Stage { .. } => !is_download && !intent.restart,
        _ => work.is_rollback(),
    };
    let applied = context.memory.applied.as_ref();
    let is_irreversible = match intent.goal {
        Goal::Update { irreversible, .. } => irreversible,
        _ => is_download && applied.is_some_and(|it| it.is_plan_irreversible),
    };
    let rollback_target = match &intent.goal {
        Goal::Update {
            rollback_target, ..
        } => Some(rollback_target.digest),
        _ => None,
    };
    let is_older = current_version(context).is_some_and(|it| is_below(&target.version, it));
    Some(DataTask {
        generation: intent.generation,
        target: target.digest,
        version: is_download.then(|| target.version.clone()),
        is_rollback,
        is_downgrade: is_older && !is_rollback,
        is_irreversible,
        rollback_target,
        policy,
        start_timeout: intent.deadlines.verify,
        stop_timeout: intent.deadlines.stop,
    })
}

/// Returns the version that the database reports, or else that of the last good binary.
fn current_version<'a>(context: &'a StepContext) -> Option<&'a str> {
    let probe = context.memory.probe.as_ref();
    let running = probe.and_then(|probe| probe.database.version.as_deref());
    let last_good = context.ledger.binaries.last_good.as_ref();
    running.or(last_good.map(|binary| binary.version.as_str()))
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::reading::{Amount, Loss};

    use super::*;

    fn risks(findings: &[Finding]) -> Vec<Risk> {
        let notes = DataOutcome::from_rehearsal(findings, true).notes;
        notes.iter().filter_map(|it| it.kind.risk()).collect()
    }

    #[test]
    fn wait_is_a_risk_only_if_it_fails_requests_and_was_timed_alone() {
        assert!(risks(Finding::of_wait(15_000).as_slice()).is_empty());
        let long = Finding::of_wait(15_001);
        assert_eq!(risks(long.as_slice()), [Risk::RequestsWillFail]);
        let disturbed = DataOutcome::from_rehearsal(long.as_slice(), false);
        assert_eq!(disturbed.notes[0].kind, FindingKind::Notice);
    }

    #[test]
    fn rollback_is_a_risk_unless_the_old_binary_fails_anyway() {
        let unreadable = || Finding::RollbackWouldLose(vec![Loss::new("keys", Amount::Uncounted)]);
        let no_start = || Finding::RollbackWouldLose(Vec::new());
        let broken = || Finding::ValuesNotCompared;
        assert_eq!(risks(&[unreadable()]), [Risk::RollbackLoss]);
        assert_eq!(risks(&[no_start()]), [Risk::RollbackLoss]);
        assert_eq!(risks(&[unreadable(), broken()]), [Risk::RollbackLoss]);
        assert!(risks(&[no_start(), broken()]).is_empty());
        let model = "documents".to_owned();
        assert!(risks(&[Finding::RollbackConverts { model }]).is_empty());
    }
}
