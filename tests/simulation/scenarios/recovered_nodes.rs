//! An unhealthy node is rolled back without waiting for a free slot. If it recovers first, it needs
//! an ordinary slot that counts against `max_unavailable`.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::{Command, FailNode};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::progress::{Status, Step};
use aegis_updates_testbed::simulation::config::fixed_config;

use super::{
    PLAN_TIMEOUT_MS, apply_as, apply_as_leader, diagnostics, form_cluster, grant_rollback,
};

/// A node gets a slot for being unhealthy while another node is being updated. Its host reports
/// that it is recovering, and it keeps the slot because it is not healthy yet. Rolling it back as a
/// healthy node on that slot would take down two nodes where only one may be down.
#[test]
fn recovered_node_waits_for_an_ordinary_slot() {
    let mut world = form_cluster(1, fixed_config(5));
    // Finds a node that is soaking, and a follower that is already updated.
    let find_nodes = |state: &State| {
        let plan = state.active_plan()?;
        let soaking_status = Status::Updating {
            step: Some(Step::Soaking),
        };
        let soaking_node = plan
            .nodes
            .iter()
            .find(|(_, node)| node.status == soaking_status)?;
        let leads = |name: &NodeName| Some(state.nodes[name].member) == state.head.term.leader;
        let mut nodes = plan.nodes.iter();
        let updated_node =
            nodes.find(|(name, node)| node.status == Status::Updated && !leads(name))?;
        Some((soaking_node.0.clone(), updated_node.0.clone()))
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| {
        find_nodes(&world.oracle.state).is_some()
    });
    let Some((soaking_node, unhealthy)) = find_nodes(&world.oracle.state) else {
        panic!(
            "no node is soaking while another is updated\n{}",
            diagnostics(&world)
        );
    };
    // The updated node becomes unhealthy, and its rollback is granted at once.
    let mut state = world.oracle.state.clone();
    let fail_node = Command::FailNode(FailNode {
        plan: state.active_plan().expect("a plan is active").id,
        node: unhealthy.clone(),
        expected_generation: state.nodes[&unhealthy].generation,
        class: Class::HealthGateFailed,
        detail: "unhealthy after it was updated".to_owned(),
        last_progress_run_ms: None,
    });
    assert_eq!(apply_as_leader(&mut state, fail_node), Ok(()));
    assert_eq!(try_rollback(&mut state, &unhealthy, true), Ok(()));
    // Its host reports that it is recovering instead of rolling it back.
    let node = state.nodes[&unhealthy].clone();
    let mut database = node.database.clone();
    (database.version, database.healthy) = (None, false);
    let recovered_report = Command::Observe(Observation {
        node: unhealthy.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database,
        report: Report::Finished {
            outcome: IntentResult::Recovered,
            used_restart_permit: true,
        },
        outlook: None,
    });
    assert_eq!(apply_as(&mut state, node.member, recovered_report), Ok(()));
    assert!(
        state.nodes[&unhealthy].slot.is_some(),
        "the node is not healthy yet"
    );
    // An ordinary rollback must now wait, because the soaking node holds the only slot.
    let refused = try_rollback(&mut state.clone(), &unhealthy, false);
    assert!(
        matches!(&refused, Err(Refusal::GateShut { blocked }) if blocked.gate == Gate::Slot),
        "{refused:?}"
    );
    // If it is unhealthy again, it does not have to wait.
    assert_eq!(try_rollback(&mut state.clone(), &unhealthy, true), Ok(()));
    // Once the other node's slot is free, its own slot fits in the budget.
    state
        .nodes
        .get_mut(&soaking_node)
        .expect("the node exists")
        .slot = None;
    assert_eq!(try_rollback(&mut state, &unhealthy, false), Ok(()));
}

/// Applies a rollback grant for `node`. If `is_unhealthy` is set, it is granted because `node` is
/// unhealthy, and the health samples say so. All other samples are healthy.
fn try_rollback(state: &mut State, node: &NodeName, is_unhealthy: bool) -> Result<(), Refusal> {
    grant_rollback(state, node, is_unhealthy, |name| {
        !is_unhealthy || name != node
    })
}
