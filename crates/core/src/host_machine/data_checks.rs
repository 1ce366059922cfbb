//! Schedules the checks that detect data loss during a node's update. The top row shows the
//! update's steps, and the row below it the `DataEffect` that runs in each.
//!
//! ```text
//! Staging     BackingUp              Restarting           Verifying
//! Rehearse -> Protect             -> stop, copy, start -> Compare -> Replay -> back in rotation
//!             (hold writes, count)                           |
//!                                                            +-> less data: fail, stay drained
//! ```
//!
//! A *rehearsal* is a trial run of the new binary on a copy of the data. An *inventory* is a count
//! of the database's data, taken before and after the restart. Writes that peers replicate to the
//! node in between are stored (held) and replayed afterwards. The *ledger* is the host's durable
//! state.
//!
//! The host crate's `protection` module implements the effects. If the node's assigned work (its
//! intent) has no data policy, they are all skipped.

use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::input::{EffectOutput, FailureKind};
use super::ledger::{Ledger, Work};
use super::{reports, work};
use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::failure::Class;
use crate::base::ids::Generation;
use crate::fleet::intent::Goal;
use crate::fleet::observation::Report;
use crate::plans::data_policy::DataPolicy;
use crate::plans::progress::Step;

const RETRY_PAUSE: Millis = Millis(500);

/// An effect that belongs to the data checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataEffect {
    /// Tries the target on a copy of the data. Fails if it would lose data that is not accepted.
    Rehearse(DataTask),
    /// Starts storing replicated writes and takes the inventory. In a rollback, also decides which
    /// data models to restore.
    Protect(DataTask),
    /// Takes the inventory again. A `Permanent` failure means that data is missing.
    Compare,
    /// Delivers the stored writes and stops storing new ones.
    Replay,
}

/// The parameters of a rehearsal or of the protection of one restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataTask {
    pub generation: Generation,
    pub target: Digest,
    pub is_rollback: bool,
    /// The plan copies the data itself (`--back-up-data`) or cannot be rolled back (`--irreversible`).
    pub needs_no_copy: bool,
    /// The node has been out of rotation ever since the previous restart began.
    pub is_quiesced: bool,
    pub policy: DataPolicy,
    /// How long a rehearsed binary may take to become healthy.
    pub start_timeout: Millis,
    /// How long a rehearsed binary may take to exit.
    pub stop_timeout: Millis,
}

/// The output of a successful data effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataOutcome {
    /// Only `Protect` sets this.
    pub protection: Protection,
    /// Findings for the operator.
    pub notes: Vec<String>,
    /// Replicated writes were dropped, so the plan must pause.
    pub pause: bool,
}

/// Which protections are in effect for one restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// An inventory was recorded, and the comparison is still due.
    #[serde(rename = "compares")]
    pub comparison_due: bool,
    /// The database must stay down while its data is copied or restored.
    pub stays_down: bool,
    /// Replicated writes are being stored for a later replay.
    pub holds_writes: bool,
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

impl Ledger {
    /// Appends the operator's options to `missing`, a description of the lost data.
    pub fn missing_data_advice(&self, missing: &str) -> String {
        format!(
            "{missing}; the node stays out of rotation. Run `aegis-updates rollback`, or cancel the plan and run \
             `aegis-updates restart --nodes {} --accept-loss MODEL`",
            self.node
        )
    }
}

/// Returns why a plan may not take over a node that came back with less data. A plan may do so
/// only if it restarts the node, and either is a rollback or accepts a loss.
pub(super) fn unaccepted_loss(
    context: &StepContext,
    work: &Work,
    restarts_node: bool,
) -> Option<String> {
    let missing = context.ledger.missing_data.as_ref()?;
    // Only the task's kind and policy matter here, so `is_quiesced` is arbitrary.
    let task = data_task(work, false)?;
    let is_allowed = restarts_node && (task.is_rollback || !task.policy.accept_loss.is_empty());
    (!is_allowed).then(|| context.ledger.missing_data_advice(missing))
}

/// Runs the rehearsal, the last part of staging. Returns `None` if the plan has no data checks.
pub(super) fn rehearse(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let task = data_task(work, context.ledger.is_quiesced)?;
    Some(match &work.failure {
        Some(failure) => {
            work::fail_with_effect_error(context, Step::Staging, Class::StagingFailed, failure)
        }
        None => context.run_for_work(Effect::Data(DataEffect::Rehearse(task))),
    })
}

/// Runs `Protect`, the last part before the swap. Returns `None` if it is done or not needed.
pub(super) fn protect_data(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let task = data_task(work, context.ledger.is_quiesced).filter(|_| work.protection.is_none())?;
    // Persisted first, so that the stored writes are replayed even if the daemon crashes here.
    context.ledger.holds_writes = true;
    Some(context.run_for_work(Effect::Data(DataEffect::Protect(task))))
}

/// Compares the inventory and then replays the stored writes, once the restarted database is
/// healthy. Returns `None` when clients may return.
pub(super) fn verify_data(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let must_compare = work
        .protection
        .is_some_and(|protection| protection.comparison_due);
    if !must_compare {
        context.ledger.missing_data = None;
        if !context.ledger.holds_writes {
            return None;
        }
    }
    let Some(failure) = &work.failure else {
        let effect = if must_compare {
            DataEffect::Compare
        } else {
            DataEffect::Replay
        };
        return Some(context.run_for_work(Effect::Data(effect)));
    };
    // The comparison found less data than before.
    if must_compare && failure.kind == FailureKind::Permanent {
        context.ledger.missing_data = Some(failure.detail.clone());
        return Some(work::fail_with_effect_error(
            context,
            Step::Verifying,
            Class::HealthGateFailed,
            failure,
        ));
    }
    // Any other failure is retried until the deadline.
    let deadlines = &work.intent.deadlines;
    if context.elapsed(work.since_ms) >= deadlines.verify.0.saturating_add(deadlines.backup.0) {
        return Some(work::fail_with_effect_error(
            context,
            Step::Verifying,
            Class::RejoinFailed,
            failure,
        ));
    }
    context.memory.retry_at_ms = context.now.ms.saturating_add(RETRY_PAUSE.0);
    context.update_work(|work| work.failure = None);
    Some(Flow::Continue)
}

/// Whether stored writes can be delivered now. A database with missing data is about to be
/// rolled back, so its writes are kept for the binary that follows.
pub(super) fn can_replay(context: &StepContext) -> bool {
    let probe = context.memory.probe.as_ref();
    let is_healthy = probe.is_some_and(|probe| probe.database.healthy);
    context.ledger.holds_writes && context.ledger.missing_data.is_none() && is_healthy
}

/// Returns what must still happen before a node whose update failed returns to rotation.
pub(super) fn overdue_data_effect(context: &StepContext) -> Option<DataEffect> {
    // `past_commit_point` means that the database may have been restarted.
    let restarted = context.work().filter(|work| work.past_commit_point);
    match restarted.and_then(|work| work.protection) {
        Some(Protection {
            comparison_due: true,
            ..
        }) => Some(DataEffect::Compare),
        _ => context.ledger.holds_writes.then_some(DataEffect::Replay),
    }
}

/// Records a data effect that succeeded.
pub(super) fn data_effect_done(
    context: &mut StepContext,
    effect: &DataEffect,
    output: &EffectOutput,
) {
    let DataOutcome {
        protection,
        notes,
        pause,
    } = match output {
        EffectOutput::Data(outcome) => outcome.clone(),
        _ => DataOutcome::default(),
    };
    if pause || !notes.is_empty() {
        reports::report(context, Report::Data { notes, pause });
    }
    match effect {
        DataEffect::Rehearse(_) => {}
        DataEffect::Protect(_) => {
            context.ledger.holds_writes = protection.holds_writes;
            context.ledger.is_quiesced = protection.comparison_due;
            context.update_work(|work| work.protection = Some(protection));
        }
        DataEffect::Compare => {
            context.ledger.missing_data = None;
            context
                .update_work(|work| work.protection.get_or_insert_default().comparison_due = false);
        }
        DataEffect::Replay => context.ledger.holds_writes = false,
    }
}

/// Builds the task for this work. Returns `None` if the intent has no data checks.
fn data_task(work: &Work, is_quiesced: bool) -> Option<DataTask> {
    let intent = &work.intent;
    let (target, is_rollback, needs_no_copy) = match &intent.goal {
        Goal::Stage {
            target,
            url,
            back_up_data,
            ..
        // Staging without a URL uses a saved binary, which means a rollback unless the plan is a
        // restart.
        } => (target, url.is_none() && !intent.restart, *back_up_data),
        Goal::Update {
            target,
            is_rollback_plan: undoes_update,
            back_up_data,
            irreversible,
            ..
        } => (target, *undoes_update, *back_up_data || *irreversible),
        Goal::Rollback { target, .. } => (target, true, false),
        Goal::Drain | Goal::Revert => return None,
    };
    Some(DataTask {
        generation: intent.generation,
        target: target.digest,
        is_rollback,
        needs_no_copy,
        is_quiesced,
        policy: intent.data_policy.clone()?,
        start_timeout: intent.deadlines.verify,
        stop_timeout: intent.deadlines.stop,
    })
}
