//! Tests `node release-slot`, with which an operator frees the slot of a node whose host is
//! unreachable.
//!
//! A node gets its slot with a grant, the leader's decision to disrupt it. Its host then needs a
//! permit to drain, and another to restart.
//!
//! The tests run on a simulated cluster (`World`), whose committed state is `world.oracle.state`.

use aegis_updates_cluster::state_machine::commands::{
    Command, FailNode, ReleaseSlot, RollBackPlan,
};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::progress::Progress;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::world::World;

use super::{PLAN_TIMEOUT_MS, apply_as_leader, assert_plan_ends, diagnostics, three_nodes};

/// The node has a grant but no permit when its slot is released. If it stayed `Updating` with no
/// host working on it, the rollback would wait for it until the deadline.
#[test]
fn released_node_without_permit_does_not_block_rollback() {
    let (_, mut state, plan, node) = run_until_granted(|node| !node.permitted);
    release_slot(&mut state, &node);
    let roll_back = Command::RollBackPlan(RollBackPlan {
        plan,
        nodes: None,
        data: Default::default(),
    });
    assert_eq!(apply_as_leader(&mut state, roll_back), Ok(()));
    assert_eq!(state.plans[&plan].status, Status::RolledBack);
}

/// The node had a permit under an earlier grant, which its host returned. The rollback of another
/// node must not wait for it until the deadline.
#[test]
fn released_node_does_not_block_another_nodes_rollback() {
    let (_, mut state, plan, node) = run_until_granted(|node| !node.permitted);
    let strategy = &mut state
        .plans
        .get_mut(&plan)
        .expect("the plan exists")
        .strategy;
    strategy.on_node_failure = OnNodeFailure::RollbackNode;
    let progress = &mut state.plans.get_mut(&plan).expect("the plan exists").nodes;
    progress
        .get_mut(&node)
        .expect("the node is in the plan")
        .permitted = true;
    release_slot(&mut state, &node);
    let status = state.plans[&plan].nodes[&node].status.clone();
    assert_eq!(status, progress::Status::Staged, "nothing was swapped");
    fail_another_node(&mut state, plan, &node);
    assert!(state.plans[&plan].status.is_final());
}

/// After its commit point (the restart permit), the node may be running either binary. The plan
/// does not wait for it, but names it in the result.
#[test]
fn node_released_after_commit_point_is_named_in_result() {
    let (_, mut state, plan, node) = run_until_granted(|node| !node.permitted);
    let host = state.nodes.get_mut(&node).expect("the node exists");
    host.open_permits.push(Permit {
        generation: host.generation,
        kind: PermitKind::Restart,
        attempt: 2,
    });
    let strategy = &mut state
        .plans
        .get_mut(&plan)
        .expect("the plan exists")
        .strategy;
    strategy.on_node_failure = OnNodeFailure::RollbackNode;
    let progress = &mut state.plans.get_mut(&plan).expect("the plan exists").nodes;
    progress
        .get_mut(&node)
        .expect("the node is in the plan")
        .permitted = true;
    release_slot(&mut state, &node);
    fail_another_node(&mut state, plan, &node);
    let plan = &state.plans[&plan];
    assert_eq!(plan.status, Status::Failed);
    let detail = plan.detail.clone().unwrap_or_default();
    assert!(
        detail.contains(&format!("still on the new release: {node}")),
        "{detail}"
    );
}

/// If the host comes back after all, the node gets a new grant and the plan completes.
#[test]
fn released_node_is_updated_when_its_host_returns() {
    let mut world = three_nodes(1);
    let past_commit_point = |world: &World| {
        let mut nodes = world.oracle.state.nodes.values();
        let found = nodes.find(|node| node.is_past_commit_point());
        found.map(|node| (node.member, node.name.clone()))
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| past_commit_point(world).is_some());
    let Some((member, node)) = past_commit_point(&world) else {
        panic!("no node reached its commit point\n{}", diagnostics(&world));
    };
    let now_ms = world.now;
    world.power_off(member, now_ms + 10_000);
    world.run_until(5_000, |_| false);
    let release = Command::ReleaseSlot(ReleaseSlot {
        node,
        host_is_off: true,
        is_reachable: false,
    });
    world.submit("release-slot", release);
    assert_plan_ends(&mut world, &Status::Completed);
}

/// Runs until a node that matches `predicate` has a grant and has not reported a step yet. Returns
/// the world, a copy of its state, the plan and the node.
fn run_until_granted(predicate: impl Fn(&Progress) -> bool) -> (World, State, PlanId, NodeName) {
    let mut world = three_nodes(1);
    let find_granted_node = |world: &World| {
        let plan = world.oracle.state.active_plan()?;
        let mut nodes = plan.nodes.iter();
        let granted_status = progress::Status::Updating { step: None };
        let found = nodes.find(|(_, node)| node.status == granted_status && predicate(node));
        found.map(|(name, _)| (plan.id, name.clone()))
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| find_granted_node(world).is_some());
    let Some((plan, node)) = find_granted_node(&world) else {
        panic!("no node got a grant\n{}", diagnostics(&world));
    };
    let state = world.oracle.state.clone();
    (world, state, plan, node)
}

fn release_slot(state: &mut State, node: &NodeName) {
    let release = Command::ReleaseSlot(ReleaseSlot {
        node: node.clone(),
        host_is_off: true,
        is_reachable: false,
    });
    assert_eq!(apply_as_leader(state, release), Ok(()));
    assert!(state.nodes[node].slot.is_none());
}

/// Marks a node other than `except` as updated and then fails it as unhealthy. Its host still
/// reports the old binary, so it counts as rolled back at once.
fn fail_another_node(state: &mut State, plan: PlanId, except: &NodeName) {
    let name = {
        let active_plan = state.plans.get_mut(&plan).expect("the plan exists");
        let mut others = active_plan
            .nodes
            .iter_mut()
            .filter(|(name, _)| *name != except);
        let (name, progress) = others.next().expect("the plan has another node");
        progress.status = progress::Status::Updated;
        name.clone()
    };
    let host = &state.nodes[&name];
    let fail_node = Command::FailNode(FailNode {
        plan,
        node: name.clone(),
        expected_generation: host.generation,
        class: Class::HealthGateFailed,
        detail: "unhealthy after it was updated".to_owned(),
        last_progress_run_ms: None,
    });
    assert_eq!(apply_as_leader(state, fail_node), Ok(()));
}
