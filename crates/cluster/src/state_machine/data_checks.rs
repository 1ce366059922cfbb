//! The replicated side of the data checks: which policy a host applies, and what it reports.
//!
//! The data checks look for data that an update or rollback would lose. They include a rehearsal,
//! which runs the release on a copy of the data during staging. An intent is a node's desired
//! state. A grant lets a plan disrupt a node, and gives it a slot in the `max_unavailable` budget.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::limits::LOSSES_MAX;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::observation::UnsavedExit;
use aegis_updates_model::plans::data_policy::{DataPolicy, MODEL_NAME_MAX};
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress::{self, Progress};

use super::apply::Context;
use super::refusal::Refusal;
use super::state::State;
use super::transitions::pause_for_alarm;
use super::{plan_losses, reviews};
use crate::journal::fact::Fact;
use crate::migration;

/// The most findings kept per node. They stay in the replicated state for as long as the plan does,
/// so their number and length are limited.
const NOTES_MAX: usize = 16;
const NOTE_CHARS_MAX: usize = 400;

/// Returns the policy for a node's next intent, or `None` if its data is not checked.
pub(crate) fn policy(plan: &Plan, node: &NodeName, is_rolling_back: bool) -> Option<DataPolicy> {
    let policy = plan.data.as_ref()?;
    Some(match (is_rolling_back, plan.is_manual_rollback) {
        (false, _) => policy.for_node(node),
        // A rollback inherits neither the plan's accepted losses nor its copy to restore.
        (true, true) => plan
            .rollback_data
            .clone()
            .unwrap_or_default()
            .for_node(node),
        (true, false) => DataPolicy::recovery(),
    })
}

/// Records a host's findings. Also pauses the plan if `pause` is set, which means that the host
/// dropped replicated writes.
pub(crate) fn record(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
    node: &NodeName,
    mut findings: Vec<NodeFinding>,
    pause: bool,
) -> Result<(), Refusal> {
    let pause = pause && !migration::convert_review_request(&mut findings);
    for risk in findings.iter().filter_map(|it| it.kind.risk()) {
        reviews::record(state, id, node, risk)?;
    }
    let plan = state.plan_mut(id)?;
    if let Some(progress) = plan.nodes.get_mut(node) {
        let mut all = NodeFinding::join(&progress.data_notes, &progress.data_kinds);
        for mut finding in findings {
            finding.text = finding.text.chars().take(NOTE_CHARS_MAX).collect();
            if all.iter().all(|it| it.text != finding.text) {
                all.push(finding);
            }
        }
        all.drain(..all.len().saturating_sub(NOTES_MAX));
        let (notes, kinds) = NodeFinding::split(all);
        progress.data_notes = notes;
        progress.data_kinds = kinds;
    }
    if !(pause && plan.is_advancing() && plan.can_roll_back()) {
        return Ok(());
    }
    let why = format!("{node} is missing replicated writes, because its write store was full");
    pause_for_alarm(state, context, id, why)
}

/// Records a loss that no operator accepted, and pauses the node's update or restart so that no
/// other node suffers the same loss. A rollback continues.
pub(crate) fn record_loss(
    state: &mut State,
    context: &mut Context<'_>,
    name: &NodeName,
    loss: &LostData,
) -> Result<(), Refusal> {
    let loss = LostData {
        model: loss.model.chars().take(MODEL_NAME_MAX).collect(),
        ..*loss
    };
    let mut lost_in = state.node(name)?.lost_in.clone();
    lost_in.retain(|id| state.plans.contains_key(id));
    lost_in.extend(plan_losses::plan_of(state, name, &loss));
    let row = state.node_mut(name)?;
    row.lost_in = lost_in;
    let losses = &mut row.losses;
    let is_same = |other: &&mut LostData| other.model == loss.model && other.cause == loss.cause;
    if let Some(earlier) = losses.iter_mut().find(is_same) {
        let counts = earlier.records.zip(loss.records);
        earlier.records = counts.map(|(earlier, new)| earlier.saturating_add(new));
    } else if losses.len() < LOSSES_MAX {
        losses.push(loss.clone());
    }
    let reason = format!("{} was reported on {name}", LostData::headline([&loss]));
    let node = name.clone();
    context.facts.push(Fact::DataLost { node, loss });
    let plan = state.active_plan_of(name);
    let Some(plan) = plan.filter(|plan| plan.is_advancing() && plan.can_roll_back()) else {
        return Ok(());
    };
    let id = plan.id;
    pause_for_alarm(state, context, id, reason)
}

/// Records in the node's active plan that its database has exited without a confirmed save (R24).
pub(crate) fn record_unsaved_exit(
    state: &mut State,
    name: &NodeName,
    exit: UnsavedExit,
) -> Result<(), Refusal> {
    let Some(id) = state.active_plan_of(name).map(|plan| plan.id) else {
        return Ok(());
    };
    if let Some(progress) = state.plan_mut(id)?.nodes.get_mut(name) {
        progress.has_unsaved_exit = true;
        if exit == UnsavedExit::Crash {
            progress.crashes = progress.crashes.saturating_add(1);
        }
    }
    Ok(())
}

/// Returns whether a plan with data checks has not granted any node yet. A failed check then fails
/// the plan without a rollback.
///
/// A node that an earlier plan left out of rotation holds a slot, so it appears to be in progress.
/// Rolling it back would cause the very restart that the data checks rejected.
pub(crate) fn is_only_staging(plan: &Plan) -> bool {
    let is_granted = |node: &Progress| {
        node.permitted
            || matches!(
                node.status,
                progress::Status::Updating { .. } | progress::Status::RollingBack { .. }
            )
    };
    plan.data.is_some() && plan.status == Status::InProgress && !plan.nodes.values().any(is_granted)
}

/// Ends a rehearsal-only plan in the entry that stages its last node, before any grant is possible.
pub(crate) fn end_rehearsal(
    state: &mut State,
    _: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    let is_rehearsal = plan
        .data
        .as_ref()
        .is_some_and(|policy| policy.rehearse_only);
    if is_rehearsal && plan.status == Status::InProgress && plan.all_staged() {
        let plan = state.plan_mut(plan.id)?;
        plan.cancelling = true;
        plan.detail = Some("the rehearsal has finished, and no node was restarted".to_owned());
    }
    Ok(())
}
