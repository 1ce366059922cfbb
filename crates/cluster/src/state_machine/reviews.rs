//! Decides which of the hosts' findings need an operator's consent, and pauses the plan for them.
//! The result does not depend on who started the plan, or how.

use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::review::{REVIEW_PAUSE, Review, Risk};

use super::apply::Context;
use super::refusal::Refusal;
use super::state::State;
use super::transitions::pause_plan;

/// Records that a host has found a risk. A plan pauses for each risk only once.
pub(crate) fn record(plan: &mut Plan, risk: Risk) {
    plan.reviews.entry(risk).or_insert(Review::Due);
}

fn needs_consent(plan: &Plan, risk: Risk) -> bool {
    match risk {
        // With either flag, the operator has already decided what becomes of a rollback.
        Risk::RollbackLoss => plan.is_update() && !plan.backs_up_data() && !plan.is_irreversible(),
    }
}

/// Pauses a plan that has a review due, before the leader can grant its next node. It waits for every
/// rehearsal, so that one pause shows all findings.
pub(super) fn pause_if_due(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    let due = plan.reviews.iter();
    let due = due.filter(|(risk, review)| **review == Review::Due && needs_consent(plan, **risk));
    let due = Vec::from_iter(due.map(|(risk, _)| *risk));
    let has_next_node = || plan.nodes.values().any(|it| it.status == Status::Staged);
    if due.is_empty() || !plan.is_advancing() || !plan.all_staged() || !has_next_node() {
        return Ok(());
    }
    pause_plan(state, context, plan.id, REVIEW_PAUSE.to_owned())?;
    let opened = due.into_iter().map(|risk| (risk, Review::Open));
    state.plan_mut(plan.id)?.reviews.extend(opened);
    Ok(())
}
