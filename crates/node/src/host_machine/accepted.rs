//! The `Accepted` phase, in which the host decides whether to begin work that it has just taken on. The node
//! still serves, so this is the place for every check and slow copy that need not wait for the drain.
//!
//! The intent may be out of date by now. For example, its plan may have ended while the host was unreachable.
//! The host then disrupts nothing, but must still answer if the leader counts the node as unavailable, that
//! is, if the node holds a *slot*.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;

use super::context::{Flow, StepContext};
use super::input::HealthProbe;
use super::ledger::Work;
use super::permits::PermitStatus;
use super::work::answer_if_satisfied;
use super::{
    back_up, cleanup, data_loss, failure, fallback, intents, permits, probes, revert, work,
};

/// Starts work that was just accepted. Anything that disrupts the node first needs a drain
/// permit.
pub(super) fn drive_accepted(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let is_active = intents::is_plan_active(context);
    match &work.intent.goal {
        Goal::Revert => revert::revert_and_answer(context, IntentResult::Reverted),
        Goal::Stage { .. } if is_active => work::enter(context, Step::Staging),
        Goal::Update { .. } | Goal::Drain if is_active => request_drain(context, work),
        // A database that is down may be rolled back even after its plan has ended.
        Goal::Rollback { .. } if is_active || probe.is_down() => request_drain(context, work),
        // The plan has ended, but the node still holds a slot. The leader frees that slot, or passes it
        // to the next plan, only once the host reports a result, so report a failure.
        _ if holds_slot(context, probe) => {
            let detail = "the plan ended before this host began its work".to_owned();
            failure::fail(context, Step::Staging, Class::StagingFailed, detail)
        }
        // The plan ended while this host was unreachable. Do not disrupt the database for it.
        Goal::Stage { .. } | Goal::Update { .. } | Goal::Rollback { .. } | Goal::Drain => {
            cleanup::clean_up(context, probe)
        }
    }
}

/// Whether the node still holds a slot although its plan has ended. The host infers that from any of three
/// signs: its data failed the checks after a restart, it is still told to stage a release, or the cluster
/// still awaits the result of a restart.
fn holds_slot(context: &StepContext, probe: &HealthProbe) -> bool {
    context.ledger.data.missing_data.is_some()
        || is_still_assigned_staging(context)
        || serves_with_open_permit(context, probe)
}

/// Whether the node is healthy and in rotation, while the cluster still awaits the result of an earlier
/// restart permit. The leader must assume that this restart has begun, so it keeps the node's slot until
/// the host reports a result.
fn serves_with_open_permit(context: &StepContext, probe: &HealthProbe) -> bool {
    let applied = context.memory.applied.iter();
    let mut permits = applied.flat_map(|it| &it.open_permits);
    context.ledger.rotation.ready
        && probe.database.healthy
        && !probe.database.drained
        && permits.any(|permit| permit.kind == PermitKind::Restart)
}

/// Whether the node's newest intent is still to stage a release. When a plan ends, the cluster withdraws
/// that intent unless the node holds a slot, so an intent that remains implies a slot.
fn is_still_assigned_staging(context: &StepContext) -> bool {
    let intent = context
        .memory
        .applied
        .as_ref()
        .and_then(|it| it.intent.as_ref());
    intent.is_some_and(|it| {
        it.generation == context.ledger.newest_generation && matches!(it.goal, Goal::Stage { .. })
    })
}

/// Checks that the disruption is still needed and safe, prepares the binaries, and then
/// requests the drain permit.
fn request_drain(context: &mut StepContext, work: &Work) -> Flow {
    let Some(probe) = probes::recent_probe(context) else {
        return Flow::Wait;
    };
    if let Some(answer) = answer_if_satisfied(context, &work.intent, &probe) {
        return revert::revert_and_answer(context, answer);
    }
    if let Some((class, detail)) = find_obstacle(context, work, &probe) {
        return failure::fail(context, Step::Draining, class, detail);
    }
    // Refuse a binary that is too old to run in the database's replication group.
    if let Some(target) = work.intent.goal.target_binary()
        && let Some(flow) = fallback::refuse_old_version(context, work, Step::Draining, target)
    {
        return flow;
    }
    // Copying binaries is slow, so an update does it while the node still serves.
    if !work.is_rollback()
        && let Some(flow) = back_up::prepare_files(context, work, &probe)
    {
        return flow;
    }
    match permits::poll_permit(context, PermitKind::Drain) {
        PermitStatus::Granted { .. } => {
            fallback::record_working_binary(context, work);
            work::enter(context, Step::Draining)
        }
        PermitStatus::Waiting => Flow::Wait,
        // No permit arrived in time, so give the grant, and with it the slot, back to the leader.
        PermitStatus::Expired { reason } => {
            revert::revert_and_answer(context, IntentResult::GrantReturned { reason })
        }
    }
}

/// If the node must not be drained, returns the class and the message of the failure to report.
fn find_obstacle(
    context: &StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Option<(Class, String)> {
    let goal = &work.intent.goal;
    // The process manager would start another program than the installed file, for example because a
    // symbolic link has changed since staging. This blocks only an update, and never a rollback.
    if let (Goal::Update { .. }, Some(detail)) = (goal, &probe.manager.other_program) {
        return Some((Class::DrainFailed, detail.clone()));
    }
    // The node serves, but the daemon's own login or trust settings keep it from reading the database's
    // health. It could not verify the next process either, so the node would not return to rotation.
    if *goal != Goal::Drain && probes::serves_unobserved(context, probe) {
        return Some((Class::DrainFailed, probe.describe()));
    }
    if let Goal::Rollback { target, .. } = goal
        && data_loss::rollback_loses_writes(context, target.digest)
    {
        let detail =
            "a rollback would discard data that clients wrote to this node since the update";
        return Some((Class::ApplyFailed, detail.to_owned()));
    }
    None
}
