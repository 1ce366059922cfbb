//! An unhealthy node is rolled back without waiting for a free slot. If it recovers first, it needs
//! an ordinary slot that counts against `max_unavailable`.

use aegis_updates_core::base::failure::Class;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::fleet::observation::{Answer, Observation, Report};
use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::progress::{Status, Step};
use aegis_updates_core::state_machine::commands::{Command, FailNode};
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::State;
use aegis_updates_testbed::simulation::setting::plain;

use super::{PLAN_MS, begun, by, by_the_leader, story, taken_back};

/// A node gets a slot for being unhealthy while another node is being updated. Its host reports
/// that it is recovering, and it keeps the slot because it is not healthy yet. Rolling it back as a
/// healthy node on that slot would take down two nodes where only one may be down.
#[test]
fn a_recovered_node_waits_for_an_ordinary_slot() {
    let mut world = begun(1, plain(5));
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
    world.run_until(PLAN_MS, |world| found(&world.oracle.state).is_some());
    let Some((held, sick)) = found(&world.oracle.state) else {
        panic!(
            "no node is soaking while another is updated\n{}",
            story(&world)
        );
    };
    let mut state = world.oracle.state.clone();
    let fails = Command::FailNode(FailNode {
        plan: state.live_plan().expect("a plan is active").id,
        node: sick.clone(),
        after: state.nodes[&sick].generation,
        class: Class::HealthGateFailed,
        detail: "unhealthy after it was updated".to_owned(),
        seen_run_ms: None,
    });
    assert_eq!(by_the_leader(&mut state, fails), Ok(()));
    assert_eq!(back(&mut state, &sick, true), Ok(()));
    let node = state.nodes[&sick].clone();
    let mut database = node.database.clone();
    (database.version, database.healthy) = (None, false);
    let recovers = Command::Observe(Observation {
        node: sick.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database,
        report: Report::Answered {
            answer: Answer::Recovered,
            acted: true,
        },
    });
    assert_eq!(by(&mut state, node.member, recovers), Ok(()));
    assert!(state.nodes[&sick].slot.is_some(), "it is not healthy yet");
    let refused = back(&mut state.clone(), &sick, false);
    assert!(
        matches!(&refused, Err(Refusal::GateShut { blocked }) if blocked.gate == Gate::Slot),
        "{refused:?}"
    );
    // If it is unhealthy again, it does not have to wait.
    assert_eq!(back(&mut state.clone(), &sick, true), Ok(()));
    // Once the other node's slot is free, its own slot fits in the budget.
    state.nodes.get_mut(&held).expect("it is there").slot = None;
    assert_eq!(back(&mut state, &sick, false), Ok(()));
}

/// Applies a rollback grant for `node`. Its samples show all nodes as healthy, except `node` if the
/// grant is `marked`.
fn back(state: &mut State, node: &NodeName, marked: bool) -> Result<(), Refusal> {
    taken_back(state, node, marked, |name| !marked || name != node)
}
