//! A plan with canaries takes no more nodes than these until a person has seen them updated, and has resumed it.

use aegis_updates_core::plans::plan::Plan;
use aegis_updates_core::plans::progress::{Progress, Status};

use super::orders::Orders;
use crate::simulation::oracle::Step;

pub fn judge(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let Some((grant, plan)) = step.forward_grant() else {
        return Ok(());
    };
    let canaries = plan.strategy.canary as usize;
    if canaries == 0 || orders.passed.contains(&plan.id) {
        return Ok(());
    }
    let others = plan.nodes.iter().filter(|(name, _)| **name != grant.node);
    let went = |node: &Progress| is_updated(node) || matches!(node.status, Status::Updating { .. });
    match others.filter(|(_, node)| went(node)).count() {
        before if before < canaries => Ok(()),
        before => Err(format!(
            "{} follows {before} of {canaries} canaries, and nobody said that it may",
            grant.node
        )),
    }
}

pub fn are_updated(plan: &&Plan) -> bool {
    let canaries = plan.strategy.canary as usize;
    canaries > 0 && plan.nodes.values().filter(|node| is_updated(node)).count() >= canaries
}

/// One that had the release before shows nothing.
fn is_updated(node: &Progress) -> bool {
    node.permitted && node.status == Status::Updated
}
