//! Decides which losses of data count against a plan. A plan with such a loss is no success.
//!
//! A loss counts until an operator acknowledges it. One from before the plan does not count, so that
//! the plan that repairs it can succeed.

use std::collections::BTreeMap;

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_model::plans::plan::Plan;

use super::state::State;

/// Returns the plan in which a loss happened, if the node's host reports it now.
pub(crate) fn plan_of(state: &State, node: &NodeName, loss: &LostData) -> Option<PlanId> {
    let active = state.active_plan_of(node);
    if loss.cause == LossCause::Outage {
        return None;
    }
    // A host finds every other loss of replicated writes in a plan, and may report it after its end.
    if active.is_none() && loss.model == REPLICATED_WRITES {
        let mut plans = state.plans_newest_first();
        let last = plans.find(|it| it.executed_wall_ms.is_some() && it.nodes.contains_key(node));
        return last.map(|plan| plan.id);
    }
    active.map(|plan| plan.id)
}

/// Returns the unacknowledged losses of each node that lost data in this plan.
///
/// `pending` returns the losses in a host's health sample, which it has yet to report. Without them,
/// a plan would appear to succeed in the moment between its end and that report.
pub fn unacknowledged<'a>(
    state: &State,
    plan: &Plan,
    pending: impl Fn(&NodeName) -> &'a [LostData],
) -> BTreeMap<NodeName, Vec<LostData>> {
    let mut by_node = BTreeMap::new();
    for name in plan.nodes.keys() {
        let node = state.nodes.get(name);
        let node = node.filter(|node| node.lost_in.contains(&plan.id));
        let mut losses = node.map(|node| node.losses.clone()).unwrap_or_default();
        for loss in pending(name) {
            if plan_of(state, name, loss) == Some(plan.id) && !losses.contains(loss) {
                losses.push(loss.clone());
            }
        }
        if !losses.is_empty() {
            by_node.insert(name.clone(), losses);
        }
    }
    by_node
}
