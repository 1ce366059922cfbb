//! Checks plans with `--canary`: only the canary nodes are updated until all of them are done and
//! an operator has resumed the plan.

use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::{Progress, Status};

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

/// Checks that a grant does not go beyond the canary nodes too early.
pub fn check(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let Some((grant, plan)) = step.forward_grant() else {
        return Ok(());
    };
    let canaries = plan.strategy.canary as usize;
    if canaries == 0 || history.canaries_confirmed.contains(&plan.id) {
        return Ok(());
    }
    let others = plan.nodes.iter().filter(|(name, _)| **name != grant.node);
    let has_started =
        |node: &Progress| is_updated(node) || matches!(node.status, Status::Updating { .. });
    match others.filter(|(_, node)| has_started(node)).count() {
        started_count if started_count < canaries => Ok(()),
        started_count => Err(format!(
            "{} was granted after {started_count} of {canaries} canary nodes, but no operator resumed the plan",
            grant.node
        )),
    }
}

/// Returns whether the plan has canary nodes and has updated all of them.
pub fn all_updated(plan: &&Plan) -> bool {
    let canaries = plan.strategy.canary as usize;
    canaries > 0 && plan.nodes.values().filter(|node| is_updated(node)).count() >= canaries
}

/// Returns whether this plan updated the node. A node that already ran the release does not test
/// the update, so it does not count.
fn is_updated(node: &Progress) -> bool {
    // `permitted` means that this plan allowed the host to disrupt its database.
    node.permitted && node.status == Status::Updated
}
