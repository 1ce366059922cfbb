//! Nodes that a plan has skipped or failed must get no further permits, and must not obstruct a
//! rollback.
//!
//! A grant is the leader's decision to disrupt a node. The node's host then needs a permit to
//! drain, and another to restart.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::{AcceptPermit, Command, FailNode, SkipNode};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::config::fixed_config;
use aegis_updates_testbed::simulation::world::World;

use super::{PLAN_TIMEOUT_MS, apply_as, apply_as_leader, diagnostics, form_cluster};

/// Runs a plan that pauses on failure until a node has a grant but no permit. Returns the state,
/// the plan, the node and a command that accepts its drain permit.
fn run_until_granted() -> (State, Plan, NodeName, Command) {
    let mut config = fixed_config(3);
    config.strategy.on_node_failure = OnNodeFailure::Pause;
    let mut world = form_cluster(1, config);
    let granted_node = |world: &World| {
        let plan = world.oracle.state.active_plan()?;
        let granted_status = progress::Status::Updating { step: None };
        let mut nodes = plan.nodes.iter();
        let granted_node = nodes.find(|(_, node)| node.status == granted_status && !node.permitted);
        granted_node.map(|(name, _)| (plan.clone(), name.clone()))
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| granted_node(world).is_some());
    let Some((plan, node)) = granted_node(&world) else {
        panic!("no node got a grant\n{}", diagnostics(&world));
    };
    let state = world.oracle.state.clone();
    let permit = Permit {
        generation: state.nodes[&node].generation,
        kind: PermitKind::Drain,
        attempt: 1_000,
    };
    let permit = Command::AcceptPermit(AcceptPermit {
        node: node.clone(),
        permit,
    });
    (state, plan, node, permit)
}

fn assert_permit_rejected(state: &State, node: &NodeName, permit: Command) {
    let mut state = state.clone();
    let member = state.nodes[node].member;
    let result = apply_as(&mut state, member, permit);
    let is_wrong_status = matches!(&result, Err(Refusal::WrongNodeStatus { .. }));
    assert!(is_wrong_status, "{result:?}");
}

/// The host may request its drain permit before it learns that an operator skipped the node.
#[test]
fn skipped_node_gets_no_permit() {
    let (mut state, plan, node, permit) = run_until_granted();
    let member = state.nodes[&node].member;
    assert_eq!(apply_as(&mut state.clone(), member, permit.clone()), Ok(()));
    let skip = Command::SkipNode(SkipNode {
        plan: plan.id,
        node: node.clone(),
    });
    assert_eq!(apply_as_leader(&mut state, skip), Ok(()));
    assert_permit_rejected(&state, &node, permit);
}

/// The leader fails the node, which pauses the plan, and an operator resumes the plan.
#[test]
fn failed_node_gets_no_permit() {
    let (mut state, plan, node, permit) = run_until_granted();
    let fail = Command::FailNode(FailNode {
        plan: plan.id,
        node: node.clone(),
        expected_generation: state.nodes[&node].generation,
        class: Class::DrainFailed,
        detail: "no answer".to_owned(),
        last_progress_run_ms: None,
    });
    assert_eq!(apply_as_leader(&mut state, fail), Ok(()));
    // Reproduce the state right after a resume, before the failed node pauses the plan again.
    state
        .plans
        .get_mut(&plan.id)
        .expect("the plan exists")
        .status = plan.status;
    assert_permit_rejected(&state, &node, permit);
}

/// A node can be skipped before its host reports a rollback target, retried while another node is
/// being updated, and then failed because its host is unreachable. Trying to roll it back without a
/// target would raise an `internal` alarm.
#[test]
fn node_without_rollback_target_counts_as_rolled_back() {
    let mut world = form_cluster(1, fixed_config(3));
    let find_staged_node = |state: &State| {
        let plan = state.active_plan()?;
        let permitted = plan.nodes.values().any(|node| node.permitted);
        let mut nodes = plan.nodes.iter();
        let staged_node = nodes.find(|(_, node)| node.status == progress::Status::Staged)?;
        permitted.then(|| staged_node.0.clone())
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| {
        find_staged_node(&world.oracle.state).is_some()
    });
    let Some(node) = find_staged_node(&world.oracle.state) else {
        panic!(
            "no node is staged while another has a permit\n{}",
            diagnostics(&world)
        );
    };
    let mut state = world.oracle.state.clone();
    let plan = state.active_plan().expect("a plan is active").id;
    // Reproduce the state before the host's first report.
    let progress_entry = state.plans.get_mut(&plan).expect("the plan exists");
    let progress_entry = progress_entry
        .nodes
        .get_mut(&node)
        .expect("the node is in the plan");
    (progress_entry.status, progress_entry.rollback_target) = (progress::Status::Pending, None);
    let host = state.nodes.get_mut(&node).expect("the node exists");
    host.database.healthy = false;
    let fail = Command::FailNode(FailNode {
        plan,
        node: node.clone(),
        expected_generation: state.nodes[&node].generation,
        class: Class::StagingFailed,
        detail: "no answer".to_owned(),
        last_progress_run_ms: None,
    });
    assert_eq!(apply_as_leader(&mut state, fail), Ok(()));
    let plan = state.active_plan().expect("other nodes are rolling back");
    assert_eq!(plan.status, Status::RollingBack);
    assert_eq!(plan.nodes[&node].status, progress::Status::RolledBack);
}
