//! If a node's rollback fails, the node becomes `NeedsOperator`, the plan ends `Failed`, and no
//! other node is touched.

use aegis_updates_core::base::failure::Class;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::fleet::observation::{Answer, Observation, Report};
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::plans::progress;
use aegis_updates_core::state_machine::commands::{Command, FailNode};
use aegis_updates_core::state_machine::state::State;
use aegis_updates_testbed::simulation::setting::plain;

use super::{PLAN_MS, begun, by, by_the_leader, story, taken_back};

fn fails(state: &mut State, node: &NodeName) {
    let fails = Command::FailNode(FailNode {
        plan: state.live_plan().expect("a plan is active").id,
        node: node.clone(),
        after: state.nodes[node].generation,
        class: Class::HealthGateFailed,
        detail: "no answer".to_owned(),
        seen_run_ms: None,
    });
    assert_eq!(by_the_leader(state, fails), Ok(()));
}

/// Returns a state with two nodes past their restart permits, and their names. The first has failed
/// and has a rollback grant.
fn two_failed() -> (State, NodeName, NodeName) {
    let mut setting = plain(5);
    setting.strategy.max_unavailable = 2;
    let mut world = begun(1, setting);
    let found = |state: &State| {
        let leads = |name: &NodeName| Some(state.nodes[name].member) == state.head.term.leader;
        let held = state.nodes.values().filter(|node| node.past_boundary());
        let names: Vec<_> = held.map(|node| node.name.clone()).collect();
        (names.len() == 2 && !names.iter().any(leads)).then_some(names)
    };
    world.run_until(PLAN_MS, |world| found(&world.oracle.state).is_some());
    let Some(names) = found(&world.oracle.state) else {
        panic!(
            "two nodes were never in progress at once\n{}",
            story(&world)
        );
    };
    let mut state = world.oracle.state.clone();
    fails(&mut state, &names[0]);
    assert_eq!(taken_back(&mut state, &names[0], true, |_| false), Ok(()));
    (state, names[0].clone(), names[1].clone())
}

/// Asserts that the plan has failed and asks for an operator.
fn ended(state: &State) {
    let plan = state.plans.values().next().expect("it is there");
    assert_eq!(plan.status, Status::Failed, "{:?}", plan.detail);
    let detail = plan.detail.clone().unwrap_or_default();
    let wordings = [
        "an operator is needed at",
        "manual intervention is required on",
    ];
    assert!(
        wordings.iter().any(|text| detail.contains(text)),
        "{detail}"
    );
}

/// The second node has also failed and still holds its slot. Nothing more will happen on it, so the
/// plan must not wait for it until the deadline.
#[test]
fn another_failed_node_does_not_hold_up_the_end() {
    let (mut state, first, second) = two_failed();
    fails(&mut state, &first);
    let plan = state
        .live_plan()
        .expect("the second node is still in progress");
    assert_eq!(plan.status, Status::RollingBack);
    fails(&mut state, &second);
    assert!(
        state.nodes[&second].slot.is_some(),
        "its host has not reported a result"
    );
    ended(&state);
}

/// The second node's host has returned its rollback grant and is only waiting for a new one. The
/// plan must not wait for it either.
#[test]
fn nor_does_one_that_would_be_taken_again() {
    let (mut state, first, second) = two_failed();
    fails(&mut state, &second);
    assert_eq!(taken_back(&mut state, &second, true, |_| false), Ok(()));
    let node = state.nodes[&second].clone();
    let mut database = node.database.clone();
    (database.version, database.healthy) = (None, false);
    let gives_back = Command::Observe(Observation {
        node: second.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database,
        report: Report::Answered {
            answer: Answer::Returned {
                reason: "grant_too_old".to_owned(),
            },
            acted: true,
        },
    });
    assert_eq!(by(&mut state, node.member, gives_back), Ok(()));
    assert!(
        state.nodes[&second].slot.is_some(),
        "an unhealthy node keeps its slot"
    );
    let status = &state.live_plan().expect("the plan is still active").nodes[&second].status;
    assert!(matches!(status, progress::Status::RollingBack { .. }));
    fails(&mut state, &first);
    ended(&state);
}
