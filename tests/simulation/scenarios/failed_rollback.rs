//! If a node's rollback fails, the node becomes `NeedsOperator`, the plan ends `Failed`, and no
//! other node is touched.
//!
//! A grant is the leader's decision to disrupt a node, and gives the node a slot. The node's commit
//! point is its restart permit. After that, undoing its update takes a rollback.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::{Command, FailNode};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use aegis_updates_testbed::simulation::config::fixed_config;

use super::{
    PLAN_TIMEOUT_MS, apply_as, apply_as_leader, diagnostics, form_cluster, grant_rollback,
};

fn fail_node(state: &mut State, node: &NodeName) {
    let fail_node = Command::FailNode(FailNode {
        plan: state.active_plan().expect("a plan is active").id,
        node: node.clone(),
        expected_generation: state.nodes[node].generation,
        class: Class::HealthGateFailed,
        detail: "no answer".to_owned(),
        last_progress_run_ms: None,
    });
    assert_eq!(apply_as_leader(state, fail_node), Ok(()));
}

/// Returns a state with two nodes past their restart permits, and their names. The first has failed
/// and has a rollback grant.
fn two_nodes_past_commit_point() -> (State, NodeName, NodeName) {
    let mut config = fixed_config(5);
    config.strategy.max_unavailable = 2;
    let mut world = form_cluster(1, config);
    let find_two_nodes = |state: &State| {
        let leads = |name: &NodeName| Some(state.nodes[name].member) == state.head.term.leader;
        let past_commit = state
            .nodes
            .values()
            .filter(|node| node.is_past_commit_point());
        let names: Vec<_> = past_commit.map(|node| node.name.clone()).collect();
        (names.len() == 2 && !names.iter().any(leads)).then_some(names)
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| {
        find_two_nodes(&world.oracle.state).is_some()
    });
    let Some(names) = find_two_nodes(&world.oracle.state) else {
        panic!(
            "two nodes were never in progress at once\n{}",
            diagnostics(&world)
        );
    };
    let mut state = world.oracle.state.clone();
    fail_node(&mut state, &names[0]);
    // The rollback is granted because the node is unhealthy (`true`), and no sample is healthy.
    assert_eq!(
        grant_rollback(&mut state, &names[0], true, |_| false),
        Ok(())
    );
    (state, names[0].clone(), names[1].clone())
}

/// Asserts that the plan has failed and asks for an operator.
fn assert_needs_operator(state: &State) {
    let plan = state.plans.values().next().expect("the plan exists");
    assert_eq!(plan.status, Status::Failed, "{:?}", plan.detail);
    let detail = plan.detail.clone().unwrap_or_default();
    assert!(
        detail.contains("manual intervention is required on"),
        "{detail}"
    );
}

/// The second node has also failed and still holds its slot. Nothing more will happen on it, so the
/// plan must not wait for it until the deadline.
#[test]
fn failed_rollback_ends_plan_despite_another_failed_node() {
    let (mut state, first, second) = two_nodes_past_commit_point();
    fail_node(&mut state, &first);
    let plan = state
        .active_plan()
        .expect("the second node is still in progress");
    assert_eq!(plan.status, Status::RollingBack);
    fail_node(&mut state, &second);
    assert!(
        state.nodes[&second].slot.is_some(),
        "its host has not reported a result"
    );
    assert_needs_operator(&state);
}

/// The second node's host has returned its rollback grant and is only waiting for a new one. The
/// plan must not wait for it either.
#[test]
fn failed_rollback_ends_plan_despite_a_returned_grant() {
    let (mut state, first, second) = two_nodes_past_commit_point();
    fail_node(&mut state, &second);
    assert_eq!(grant_rollback(&mut state, &second, true, |_| false), Ok(()));
    let node = state.nodes[&second].clone();
    let mut database = node.database.clone();
    (database.version, database.healthy) = (None, false);
    let returned = Command::Observe(Observation {
        node: second.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database,
        report: Report::Finished {
            outcome: IntentResult::GrantReturned {
                reason: "grant_too_old".to_owned(),
            },
            used_restart_permit: true,
        },
        outlook: None,
    });
    assert_eq!(apply_as(&mut state, node.member, returned), Ok(()));
    assert!(
        state.nodes[&second].slot.is_some(),
        "an unhealthy node keeps its slot"
    );
    let status = &state.active_plan().expect("the plan is still active").nodes[&second].status;
    assert!(matches!(status, progress::Status::RollingBack { .. }));
    fail_node(&mut state, &first);
    assert_needs_operator(&state);
}
