//! In which order nodes are taken: unhealthy ones first, then followers, the leader's node last. Worked out
//! anew at every look, since leadership moves.

use crate::base::ids::NodeName;
use crate::base::shared::in_order;
use crate::fleet::node::Node;
use crate::fleet::view::ClusterView;
use crate::plans::plan::Plan;
use crate::plans::strategy::Order;
use crate::state_machine::state::State;

/// The nodes in the order of an update.
pub fn forward<'a>(
    state: &'a State,
    view: &ClusterView,
    order: Order,
    names: &[&NodeName],
) -> Vec<&'a Node> {
    let mut nodes: Vec<&Node> = names
        .iter()
        .filter_map(|name| state.nodes.get(*name))
        .collect();
    nodes.sort_by_cached_key(|node| rank(view, order, node, is_sick(view, node)));
    nodes
}

/// The first of [`forward`], of nodes that come in the order of their names.
pub fn first<'a>(
    view: &ClusterView,
    order: Order,
    nodes: impl Iterator<Item = &'a Node>,
) -> Option<&'a Node> {
    let mut host = in_order(&view.hosts);
    nodes.min_by_key(|node| {
        let health = host(&node.name).and_then(|host| host.fresh_health());
        rank(view, order, node, health == Some(false))
    })
}

fn rank<'a>(view: &ClusterView, order: Order, node: &'a Node, is_sick: bool) -> impl Ord + use<'a> {
    let zone = node.zone.as_ref().filter(|_| order == Order::Zone);
    // Within its wave only: the next wave waits for the whole one, the leader's node included.
    (!is_sick, zone, leads(view, node), &node.name)
}

/// The nodes in the order of a rollback: unhealthy, then most recently changed, the leader's last.
pub fn back<'a>(
    state: &'a State,
    view: &ClusterView,
    plan: &Plan,
    names: &[&NodeName],
) -> Vec<&'a Node> {
    let mut nodes: Vec<&Node> = names
        .iter()
        .filter_map(|name| state.nodes.get(*name))
        .collect();
    nodes.sort_by_cached_key(|node| {
        let changed = plan
            .nodes
            .get(&node.name)
            .map_or(0, |progress| progress.since_run_ms);
        (
            !is_sick(view, node),
            leads(view, node),
            std::cmp::Reverse(changed),
            node.name.clone(),
        )
    });
    nodes
}

pub fn is_sick(view: &ClusterView, node: &Node) -> bool {
    view.hosts
        .get(&node.name)
        .and_then(|host| host.fresh_health())
        == Some(false)
}

pub fn leads(view: &ClusterView, node: &Node) -> bool {
    view.leads && view.me == Some(node.member)
}
