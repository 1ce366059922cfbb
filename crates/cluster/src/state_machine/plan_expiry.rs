//! Expires plans that were not executed within `PENDING_EXPIRY` of their creation.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::base::limits::PENDING_EXPIRY;
use aegis_updates_model::plans::plan::{Plan, Status};

use super::apply::Context;
use super::state::State;
use super::transitions::transition_plan;

pub(crate) const fn has_expired(plan: &Plan, now_wall_ms: u64) -> bool {
    plan.created_wall_ms < now_wall_ms.saturating_sub(PENDING_EXPIRY.0)
}

/// Cancels the expired pending plans. Call it only after a command's checks have passed, because a
/// refused command must change nothing.
pub(crate) fn expire_pending(state: &mut State, context: &mut Context<'_>) {
    let now_wall_ms = state.head.clock.wall_ms;
    let expired = state
        .plans
        .open()
        .filter(|plan| plan.status == Status::Pending && has_expired(plan, now_wall_ms));
    let expired: Vec<PlanId> = expired.map(|plan| plan.id).collect();
    for id in expired {
        // Cancelling a pending plan cannot fail.
        let _ = transition_plan(state, context, id, |plan| {
            plan.detail = Some("expired before it was executed".to_owned());
            plan.cancelled()
        });
    }
}
