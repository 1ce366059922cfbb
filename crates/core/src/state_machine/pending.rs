//! Pending plans expire.

use super::apply::Context;
use super::edges::move_plan;
use super::state::State;
use crate::base::ids::PlanId;
use crate::base::limits::PENDING_EXPIRY;
use crate::plans::plan::{Plan, Status};

pub const fn has_expired(plan: &Plan, now_wall_ms: u64) -> bool {
    plan.created_wall_ms < now_wall_ms.saturating_sub(PENDING_EXPIRY.0)
}

/// Only where the command is accepted: a refusal changes nothing.
pub fn expire_pending(state: &mut State, context: &mut Context<'_>) {
    let now_wall_ms = state.head.clock.wall_ms;
    let old = state
        .plans
        .open()
        .filter(|plan| plan.status == Status::Pending && has_expired(plan, now_wall_ms));
    let old: Vec<PlanId> = old.map(|plan| plan.id).collect();
    for id in old {
        // A Pending plan can always be cancelled, so this edge exists.
        let _ = move_plan(state, context, id, |plan| {
            plan.detail = Some("expired before it was executed".to_owned());
            plan.cancelled()
        });
    }
}
