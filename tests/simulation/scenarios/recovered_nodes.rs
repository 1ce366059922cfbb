//! An unhealthy node is rolled back without waiting for a free slot (a node's right to be down). If
//! it recovers first, it needs an ordinary slot that counts against `max_unavailable`.

use aegis_updates_core::base::failure::Class;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::progress::{Status, Step};
use aegis_updates_core::state_machine::commands::{Command, FailNode};
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::State;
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
    // Finds a node that is soaking (under observation after its update), and a follower that is
    // already updated.
    let found = |state: &State| {
        let plan = state.live_plan()?;
        let soaks = Status::Updating {
            step: Some(Step::Soaking),
        };
        let held = plan.nodes.iter().find(|(_, node)| node.status == soaks)?;
        let leads = |name: &NodeName| Some(state.nodes[name].member) == state.head.term.leader;
        let mut nodes = plan.nodes.iter();
        let done = nodes.find(|(name, node)| node.status == Status::Updated && !leads(name))?;
        Some((held.0.clone(), done.0.clone()))
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| {
        found(&world.oracle.state).is_some()
    });
    let Some((held, unhealthy)) = found(&world.oracle.state) else {
        panic!(
            "no node is soaking while another is updated\n{}",
            diagnostics(&world)
        );
    };
    let mut state = world.oracle.state.clone();
    let fails = Command::FailNode(FailNode {
        plan: state.live_plan().expect("a plan is active").id,
        node: unhealthy.clone(),
        after: state.nodes[&unhealthy].generation,
        class: Class::HealthGateFailed,
        detail: "unhealthy after it was updated".to_owned(),
        seen_run_ms: None,
    });
    assert_eq!(apply_as_leader(&mut state, fails), Ok(()));
    assert_eq!(try_rollback(&mut state, &unhealthy, true), Ok(()));
    let node = state.nodes[&unhealthy].clone();
    let mut database = node.database.clone();
    (database.version, database.healthy) = (None, false);
    let recovers = Command::Observe(Observation {
        node: unhealthy.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database,
        report: Report::Answered {
            answer: IntentResult::Recovered,
            acted: true,
        },
    });
    assert_eq!(apply_as(&mut state, node.member, recovers), Ok(()));
    assert!(
        state.nodes[&unhealthy].slot.is_some(),
        "it is not healthy yet"
    );
    let refused = try_rollback(&mut state.clone(), &unhealthy, false);
    assert!(
        matches!(&refused, Err(Refusal::GateShut { blocked }) if blocked.gate == Gate::Slot),
        "{refused:?}"
    );
    // If it is unhealthy again, it does not have to wait.
    assert_eq!(try_rollback(&mut state.clone(), &unhealthy, true), Ok(()));
    // Once the other node's slot is free, its own slot fits in the budget.
    state.nodes.get_mut(&held).expect("it is there").slot = None;
    assert_eq!(try_rollback(&mut state, &unhealthy, false), Ok(()));
}

/// Applies a rollback grant for `node`. If `for_unhealthy` is set, it is granted because `node` is
/// unhealthy, and the health samples say so. All other samples are healthy.
fn try_rollback(state: &mut State, node: &NodeName, marked: bool) -> Result<(), Refusal> {
    grant_rollback(state, node, marked, |name| !marked || name != node)
}
