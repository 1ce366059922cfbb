//! The order in which nodes are updated or rolled back: unhealthy nodes first, then followers, and
//! the leader's node last. If the database has a leader of its own, that one follows the Raft
//! leader's node. With `Order::Zone`, updates also go zone by zone. The order is recomputed for
//! every decision, because leadership can move.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::shared::sorted_lookup;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Host, Sample};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::strategy::Order;

use crate::state_machine::state::State;

/// Returns the named nodes in update order.
pub fn update_order<'a>(
    state: &'a State,
    view: &ClusterView,
    order: Order,
    names: &[&NodeName],
) -> Vec<&'a Node> {
    let mut nodes: Vec<&Node> = names
        .iter()
        .filter_map(|name| state.nodes.get(*name))
        .collect();
    nodes.sort_by_cached_key(|node| rank(view, order, node, view.hosts.get(&node.name)));
    nodes
}

/// Returns the node that is first in update order, without sorting. `nodes` must be in name order.
pub(crate) fn first_to_update<'a>(
    view: &ClusterView,
    order: Order,
    nodes: impl Iterator<Item = &'a Node>,
) -> Option<&'a Node> {
    let mut host = sorted_lookup(&view.hosts);
    nodes.min_by_key(|node| rank(view, order, node, host(&node.name)))
}

/// Returns the sort key for update order. `false` sorts before `true`, so unhealthy nodes come
/// first and the leader's node last.
fn rank<'a>(
    view: &ClusterView,
    order: Order,
    node: &'a Node,
    host: Option<&Host>,
) -> impl Ord + use<'a> {
    let is_unhealthy = host.and_then(Host::fresh_health) == Some(false);
    let zone = node.zone.as_ref().filter(|_| order == Order::Zone);
    // The leader's node is last only within its zone, because the next zone cannot start until this
    // zone is finished.
    let is_leader = (
        host.is_some_and(Host::leads_database),
        is_leader_node(view, node),
    );
    // A node that is marked down or holds a slot is already out of rotation, so updating it costs no
    // capacity.
    let sample = host.and_then(Host::fresh_sample);
    let is_in_service = (
        node.slot.is_none() || sample.is_none(),
        node.marked_down.is_none(),
    );
    // A database that responds has to wait for those that do not.
    let health = (!is_unhealthy, sample.is_none_or(Sample::responds));
    (health, zone, is_in_service, is_leader, &node.name)
}

/// Returns the named nodes in rollback order: unhealthy nodes first, the leader's node last, and
/// otherwise the most recently changed first.
pub(crate) fn rollback_order<'a>(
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
        let changed_at_ms = plan
            .nodes
            .get(&node.name)
            .map_or(0, |progress| progress.since_run_ms);
        (
            !is_unhealthy(view, node),
            view.fresh_sample(&node.name).is_none_or(Sample::responds),
            view.hosts.get(&node.name).is_some_and(Host::leads_database),
            is_leader_node(view, node),
            std::cmp::Reverse(changed_at_ms),
            node.name.clone(),
        )
    });
    nodes
}

/// Returns whether a recent sample shows the node as unhealthy. A node of unknown health is not.
pub(crate) fn is_unhealthy(view: &ClusterView, node: &Node) -> bool {
    view.hosts
        .get(&node.name)
        .and_then(|host| host.fresh_health())
        == Some(false)
}

pub fn is_leader_node(view: &ClusterView, node: &Node) -> bool {
    view.is_leader && view.local_member == Some(node.member)
}
