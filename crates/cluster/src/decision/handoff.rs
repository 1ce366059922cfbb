//! Chooses the member that takes over leadership before the leader's own node is updated.
//!
//! Without the transfer, a release that takes down its host would also take down the member that
//! must decide to roll back.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;

use crate::state_machine::gates;
use crate::state_machine::state::State;

/// Returns whether leadership must move before `node` can be disrupted.
pub fn is_required(state: &State, view: &ClusterView, node: &Node) -> bool {
    gates::check_leadership_transferred(state, view.local_member, node).is_err()
}

/// Returns a caught-up voter that holds no slot, and so is not being disrupted. Voters that the
/// plan has finished or does not include are preferred.
pub fn target(state: &State, view: &ClusterView, plan: &Plan) -> Option<MemberId> {
    let mut targets: Vec<(bool, &Node)> = state
        .head
        .membership
        .voters
        .iter()
        .filter(|member| view.local_member != Some(**member))
        .filter(|member| view.voters.get(member).is_some_and(|voter| voter.caught_up))
        .filter_map(|member| state.node_of_member(*member))
        .filter(|node| node.slot.is_none())
        .map(|node| (is_unfinished(plan, node), node))
        .collect();
    targets.sort_by(|(unfinished_a, a), (unfinished_b, b)| {
        unfinished_a
            .cmp(unfinished_b)
            .then_with(|| a.name.cmp(&b.name))
    });
    targets.first().map(|(_, node)| node.member)
}

fn is_unfinished(plan: &Plan, node: &Node) -> bool {
    plan.nodes.get(&node.name).is_some_and(|progress| {
        !matches!(
            progress.status,
            Status::Updated | Status::RolledBack | Status::Skipped { .. }
        )
    })
}
