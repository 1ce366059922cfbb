//! The safety checks for a grant that depend only on replicated state and on the health samples
//! recorded in the grant.
//!
//! A grant lets a plan disrupt one node, and gives that node a slot: one unit of the
//! `max_unavailable` budget. The leader runs these checks before it proposes a grant, and every
//! member runs them again when it applies the grant. The leader repeats `check_min_available`
//! before a permit, the lease that a host needs for each disruptive step. All callers share these
//! functions, so they cannot disagree.
//!
//! The checks that only the leader can run are in `decision::gates`. Invariants such as I2 are
//! defined in `docs/internals/invariants.md`.

use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::shared::sorted_lookup;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::{Canary, Plan};
use aegis_updates_model::plans::progress::{Progress, Status};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::Order;

use super::hold_gates;
use super::preconditions::snapshot_gate;
use super::state::State;

/// The health of each database when the leader decided. The grant records it, because no other
/// member has the samples.
pub(crate) struct ObservedHealth<'a>(Vec<(&'a NodeName, bool)>);

impl<'a> ObservedHealth<'a> {
    /// Takes the health of each node that has a recent sample.
    pub(crate) fn new(samples: impl IntoIterator<Item = (&'a NodeName, bool)>) -> Self {
        let mut samples: Vec<_> = samples.into_iter().collect();
        samples.sort_by_key(|(name, _)| *name);
        Self(samples)
    }

    /// Returns `None` if the node has no recent sample.
    pub(crate) fn healthy(&self, node: &NodeName) -> Option<bool> {
        let index = self.0.binary_search_by_key(&node, |(name, _)| name).ok()?;
        self.0.get(index).map(|(_, healthy)| *healthy)
    }

    /// Returns a faster form of `healthy` for callers that visit nodes in name order.
    fn sequential_lookup(&self) -> impl FnMut(&NodeName) -> Option<bool> {
        sorted_lookup(self.0.iter().copied())
    }

    pub(crate) fn is_unhealthy(&self, node: &NodeName) -> bool {
        self.healthy(node) == Some(false)
    }
}

/// Returns every check that blocks the update of this node, except those that an operator has
/// overridden.
pub(crate) fn for_update(
    state: &State,
    observed_health: &ObservedHealth<'_>,
    plan: &Plan,
    node: &Node,
) -> Vec<BlockedGate> {
    let gates = [
        check_free_slot(state, plan, node).and_then(|()| check_canary_limit(plan, node)),
        check_min_available(state, observed_health, plan, node),
        check_other_nodes_healthy(state, observed_health, plan, node),
        check_earlier_zones(state, observed_health, plan, node),
        snapshot_gate(state, plan),
    ];
    let mut blocked: Vec<BlockedGate> = gates.into_iter().filter_map(Result::err).collect();
    blocked.retain(|blocked| !plan.overridden.contains(&blocked.gate));
    // An operator's hold or a closed update window is listed first.
    blocked.splice(..0, hold_gates::check_hold_and_window(state, plan).err());
    blocked
}

/// Returns every check that blocks the rollback of this node.
///
/// An unhealthy node skips these checks. Suppose that a release crashes on two nodes, and the first
/// host is unreachable. If the second node waited for the first to recover, it would stay down
/// indefinitely although its old binary is available.
pub(crate) fn for_rollback(
    state: &State,
    observed_health: &ObservedHealth<'_>,
    plan: &Plan,
    node: &Node,
    unhealthy: bool,
) -> Vec<BlockedGate> {
    if unhealthy {
        return Vec::new();
    }
    let gates = [
        check_rollback_slot(state, observed_health, plan, node),
        check_min_available(state, observed_health, plan, node),
    ];
    gates.into_iter().filter_map(Result::err).collect()
}

/// Requires a free slot, counted across the cluster and excluding the candidate's own.
///
/// This check enforces `max_unavailable` (I2). Suppose that a leader decides to update n2 and
/// freezes, and its entry commits after a grant for n3. The revision and generation still match,
/// and both hosts would get their permits, so two databases would go down. Counting the slots when
/// the grant is applied prevents this.
fn check_free_slot(state: &State, plan: &Plan, candidate: &Node) -> Result<(), BlockedGate> {
    let holders: Vec<&str> = state
        .other_slot_holders(&candidate.name)
        .map(|node| node.name.as_str())
        .collect();
    if holders.len() < slots_max(state, plan) as usize {
        return Ok(());
    }
    let detail = format!(
        "waiting for {} to return to service",
        format_names(&holders)
    );
    Err(BlockedGate::new(Gate::Slot, detail))
}

/// Limits grants to the canary nodes (the first `strategy.canary` to be updated) until an operator
/// has confirmed them.
///
/// A plan pauses for that confirmation only when no node is in progress. Without this limit, a plan
/// that updates two nodes at a time would never pause.
fn check_canary_limit(plan: &Plan, candidate: &Node) -> Result<(), BlockedGate> {
    let canary_count = plan.strategy.canary as usize;
    if canary_count == 0 || plan.canary == Canary::Passed {
        return Ok(());
    }
    let is_canary = |(name, node): &(&NodeName, &Progress)| match node.status {
        _ if **name == candidate.name => false,
        Status::Updating { .. } => true,
        // A node that was already on the target had no permit, and tested nothing.
        Status::Updated => node.permitted,
        _ => false,
    };
    let canary_nodes = plan.nodes.iter().filter(is_canary);
    let canary_nodes: Vec<&str> = canary_nodes.map(|(name, _)| name.as_str()).collect();
    if canary_nodes.len() < canary_count {
        return Ok(());
    }
    let detail = format!(
        "waiting for the canary stage on {} to be confirmed",
        format_names(&canary_nodes)
    );
    Err(BlockedGate::new(Gate::Slot, detail))
}

/// Returns the smallest `max_unavailable` of all active plans. Slots are counted across the
/// cluster, so a larger budget would break the stricter plan's limit.
fn slots_max(state: &State, plan: &Plan) -> u32 {
    let others = state
        .active_plans()
        .map(|plan| plan.strategy.max_unavailable);
    others.fold(plan.strategy.max_unavailable, u32::min)
}

/// Returns the largest `min_available` of all active plans.
fn databases_needed(state: &State, plan: &Plan) -> usize {
    let node_count = state.nodes.len();
    let others = state
        .active_plans()
        .map(|plan| plan.strategy.min_available_of(node_count));
    others.fold(plan.strategy.min_available_of(node_count), usize::max)
}

/// Requires a healthy node that is rolled back to hold a slot already, or to get a free one.
///
/// A slot that was granted while the node was unhealthy did not count against the budget, so it is
/// not enough. Suppose that n2 crashes and gets such a slot while n3 is in progress, and then
/// recovers. Stopping n2 now would make two planned outages where one is allowed.
fn check_rollback_slot(
    state: &State,
    observed_health: &ObservedHealth<'_>,
    plan: &Plan,
    node: &Node,
) -> Result<(), BlockedGate> {
    match &node.slot {
        Some(held_slot) if held_slot.was_healthy => Ok(()),
        Some(_) if budget_has_room(state, &node.name, slots_max(state, plan)) => Ok(()),
        Some(_) => {
            let detail = "the node has recovered, so its rollback waits until another node returns to service";
            Err(BlockedGate::new(Gate::Slot, detail))
        }
        None => {
            check_free_slot(state, plan, node)?;
            match observed_health.healthy(&node.name) {
                Some(_) => Ok(()),
                None => Err(no_recent_report(Gate::SafeToStop, &node.name)),
            }
        }
    }
}

/// Returns whether fewer than `max` other nodes hold a slot that counts against the budget.
///
/// A slot counts if its node was healthy when it got the slot, or at its latest grant.
fn budget_has_room(state: &State, except: &NodeName, max: u32) -> bool {
    let counts_against_budget = |node: &&Node| {
        let healthy_at_slot = node
            .slot
            .as_ref()
            .is_some_and(|check_free_slot| check_free_slot.was_healthy);
        let intent = node.intent.as_ref();
        let grant = intent.and_then(|intent| intent.grant.as_ref());
        healthy_at_slot || grant.is_some_and(|grant| grant.was_healthy)
    };
    state
        .other_slot_holders(except)
        .filter(counts_against_budget)
        .count()
        < max as usize
}

/// Requires `min_available` healthy databases in the whole cluster, excluding the candidate and all
/// slot holders (I1).
///
/// Nodes outside the plan count. A slot holder does not, even if it is healthy, because it may stop
/// at any moment. The count is repeated when the grant is applied, because slots can change after
/// the decision. Otherwise a rollback that was decided while its node held a slot could be applied
/// after that slot was freed, and leave too few databases.
pub(crate) fn check_min_available(
    state: &State,
    observed_health: &ObservedHealth<'_>,
    plan: &Plan,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    let others = state.other_nodes_without_slot(&candidate.name);
    let mut health_of = observed_health.sequential_lookup();
    // A node that is marked down stays out of rotation even after its host returns.
    let healthy =
        others.filter(|node| health_of(&node.name) == Some(true) && node.marked_down.is_none());
    let (healthy_count, needed) = (healthy.count(), databases_needed(state, plan));
    if healthy_count >= needed {
        return Ok(());
    }
    let noun_and_verb = if healthy_count == 1 {
        "database is"
    } else {
        "databases are"
    };
    let detail = format!(
        "{healthy_count} {noun_and_verb} known to be healthy besides {}; the minimum is {needed}",
        candidate.name
    );
    Err(BlockedGate::new(Gate::Databases, detail))
}

/// Blocks an update while another node is unhealthy or unknown, even if enough databases are
/// healthy (I3).
///
/// Unknown counts as unsafe: a new leader may have samples from only two of five hosts, and could
/// otherwise stop a database during an outage that it cannot see.
///
/// Skipped nodes do not block, or skipping would have no effect. Unhealthy nodes of the plan do not
/// block each other, because the update may be what repairs them. No node blocks the restore of an
/// unhealthy one from an archive, or two damaged nodes would wait for each other.
fn check_other_nodes_healthy(
    state: &State,
    observed_health: &ObservedHealth<'_>,
    plan: &Plan,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    let is_candidate_unhealthy = observed_health.is_unhealthy(&candidate.name);
    let restores_archive = plan.data.as_ref().is_some_and(|it| it.archive().is_some());
    if is_candidate_unhealthy && restores_archive {
        return Ok(());
    }
    let mut health_of = observed_health.sequential_lookup();
    for node in state.other_nodes_without_slot(&candidate.name) {
        let status = || plan.nodes.get(&node.name).map(|node| &node.status);
        match health_of(&node.name) {
            Some(true) => {}
            _ if matches!(status(), Some(Status::Skipped { .. })) => {}
            Some(false) if is_candidate_unhealthy && status().is_some() => {}
            Some(false) => {
                let detail = format!("{} is unhealthy", node.name);
                return Err(BlockedGate::new(Gate::Outsiders, detail));
            }
            None => return Err(no_recent_report(Gate::Outsiders, &node.name)),
        }
    }
    Ok(())
}

/// In zone order, requires every node of the earlier zones to be updated or skipped.
///
/// This confines a bad release to the first zone: no later zone gets a release before that whole
/// zone has run it. An unhealthy candidate is exempt, because unhealthy nodes are updated first.
fn check_earlier_zones(
    state: &State,
    observed_health: &ObservedHealth<'_>,
    plan: &Plan,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    if plan.strategy.order != Order::Zone || observed_health.is_unhealthy(&candidate.name) {
        return Ok(());
    }
    let is_earlier = |name| {
        let other = state.nodes.get(name);
        other.is_some_and(|other| other.zone < candidate.zone)
    };
    let unfinished_node = plan.nodes.iter().find(|(name, progress)| {
        let done = matches!(progress.status, Status::Updated | Status::Skipped { .. });
        is_earlier(*name) && !done
    });
    unfinished_node.map_or(Ok(()), |(other, _)| {
        let detail = format!("{other} is in an earlier zone and has not been updated");
        Err(BlockedGate::new(Gate::PreviousWave, detail))
    })
}

/// Blocks grants during a membership change, because the other checks would count a majority that
/// is about to change.
///
/// Also blocks the drain of a node whose host has joined but whose daemon never started, because it
/// would hold its slot until then. Other plans stage first, so their hosts have already responded.
pub(crate) fn membership(state: &State, plan: &Plan, node: &Node) -> Result<(), BlockedGate> {
    let membership = &state.head.membership;
    let block = |detail: String| Err(BlockedGate::new(Gate::Membership, detail));
    if membership.is_changing() {
        return block("a membership change is in progress".to_owned());
    }
    if plan.kind == Kind::Drain && !membership.members.contains(&node.member) {
        return block(format!("the daemon on {} has never connected", node.name));
    }
    Ok(())
}

/// Blocks the leader's own node until leadership has been transferred (I4).
///
/// Otherwise a release that takes down its host would also take down the member that must decide to
/// roll back. The check passes if there is no other voter, if a transfer has failed in this term,
/// or if the node already holds a slot.
pub(crate) fn check_leadership_transferred(
    state: &State,
    leader: Option<MemberId>,
    node: &Node,
) -> Result<(), BlockedGate> {
    let is_leader = leader == Some(node.member);
    let is_exempt = state.head.membership.voters.len() <= 1 || state.head.term.handoff_failed;
    if is_leader && node.slot.is_none() && !is_exempt {
        let detail = "this node's host is the leader and must transfer leadership first";
        return Err(BlockedGate::new(Gate::Handoff, detail));
    }
    Ok(())
}

fn no_recent_report(gate: Gate, node: &NodeName) -> BlockedGate {
    BlockedGate::new(gate, format!("host {node} has not reported recently"))
}
