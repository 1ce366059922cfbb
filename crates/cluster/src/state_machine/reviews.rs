//! Decides which of the hosts' findings need an operator's consent, and pauses the plan for them.
//! The result does not depend on who started the plan, or how.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::{Progress, Status};
use aegis_updates_model::plans::review::{Review, Risk};

use super::apply::Context;
use super::refusal::Refusal;
use super::state::State;
use super::transitions::{pause_for_alarm, pause_plan};

/// Records that a host has found a risk. A plan pauses for each risk only once.
pub(crate) fn record(
    state: &mut State,
    id: PlanId,
    node: &NodeName,
    risk: Risk,
) -> Result<(), Refusal> {
    if risk != Risk::ClientsRefused || was_serving_at_grant(state.node(node)?) {
        let reviews = &mut state.plan_mut(id)?.reviews;
        reviews.entry(risk).or_insert(Review::Due);
    }
    Ok(())
}

/// Returns whether the node's current work has taken it out of service. A node that had failed before
/// refused its clients for that reason, which says nothing about the next node's restart.
fn was_serving_at_grant(node: &Node) -> bool {
    let intent = node.intent.as_ref().filter(|_| node.result.is_none());
    let grant = intent.and_then(|it| it.grant.as_ref());
    let pair = grant.zip(node.slot.as_ref());
    pair.is_some_and(|(grant, slot)| grant.was_healthy && slot.since_run_ms == grant.run_ms)
}

fn needs_consent(plan: &Plan, risk: Risk) -> bool {
    match risk {
        // With either flag, the operator has already decided what becomes of a rollback.
        Risk::RollbackLoss => plan.is_update() && !plan.backs_up_data() && !plan.is_irreversible(),
        // A rollback is urgent, and a pause would roll a hard fork back once it has started.
        Risk::RequestsWillFail | Risk::ClientsRefused => {
            let is_cutting_over = plan.strategy.hard_fork && has_started(plan);
            plan.can_roll_back() && plan.nodes.len() > 1 && !is_cutting_over
        }
    }
}

fn has_started(plan: &Plan) -> bool {
    plan.nodes
        .values()
        .any(|it| it.permitted || is_updating(it))
}

const fn is_updating(node: &Progress) -> bool {
    matches!(node.status, Status::Updating { .. })
}

/// Returns whether the leader could grant another node. Until then the plan need not pause, so one pause
/// shows the findings of every rehearsal, and the command sees how the node in progress ends.
fn is_before_next_node(plan: &Plan) -> bool {
    let in_progress = plan.nodes.values().filter(|it| is_updating(it)).count();
    plan.is_advancing()
        && plan.all_staged()
        && plan.nodes.values().any(|it| it.status == Status::Staged)
        && in_progress < plan.strategy.max_unavailable as usize
}

/// Pauses a plan that has a review due.
pub(super) fn pause_if_due(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    let due = plan.reviews.iter();
    let due = due.filter(|(risk, review)| **review == Review::Due && needs_consent(plan, **risk));
    let due = Vec::from_iter(due.map(|(risk, _)| *risk));
    if due.is_empty() || !is_before_next_node(plan) {
        return Ok(());
    }
    let why = Risk::describe(&due);
    match has_started(plan) {
        true => pause_for_alarm(state, context, plan.id, why)?,
        false => pause_plan(state, context, plan.id, why)?,
    }
    let opened = due.into_iter().map(|risk| (risk, Review::Open));
    state.plan_mut(plan.id)?.reviews.extend(opened);
    Ok(())
}
