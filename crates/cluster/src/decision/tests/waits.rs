//! Tests that a waiting plan reports the reason, the time left and the commands that would help.
//!
//! In the fixture, node 2 is named `n2`, and node 1 is the leader.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::{Direction, Status};
use aegis_updates_model::plans::progress;

use super::fixture::Fixture;
use crate::advice::delays;
use crate::advice::wait_reasons::{Wait, gates};

fn single_wait(fixture: &Fixture) -> Wait {
    let decision = fixture.decide();
    let waits = delays::waits(&fixture.state, &fixture.view, &decision);
    assert_eq!((decision.proposal, decision.handoff), (None, None));
    let [wait] = waits.try_into().expect("one wait");
    wait
}

fn commands(wait: Wait) -> Vec<String> {
    wait.help.into_iter().map(|help| help.command).collect()
}

/// The rollback notice is the time that an operator has to intervene before an automatic rollback.
#[test]
fn cancellation_or_rollback_notice_stops_grants() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().cancelling = true;
    assert_eq!(single_wait(&fixture).code, "cancelling");
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().rollback_notice_until_run_ms = Some(5);
    let wait = single_wait(&fixture);
    assert_eq!(
        (wait.code.as_str(), wait.left_ms),
        ("rollback_notice", Some(5))
    );
    assert_eq!(commands(wait), ["aegis-updates plan pause p-1"]);
}

#[test]
fn paused_plan_suggestions_depend_on_direction() {
    let suggestions = |plan_direction, quorum_lost| {
        let mut fixture = Fixture::with_nodes(3);
        fixture.plan().status = Status::Paused {
            direction: plan_direction,
            quorum_lost,
        };
        let wait = single_wait(&fixture);
        assert_eq!(wait.code, "paused");
        commands(wait)
    };
    assert_eq!(
        suggestions(Direction::Forward, true),
        [
            "aegis-updates plan resume p-1 --forward",
            "aegis-updates rollback p-1"
        ]
    );
    assert_eq!(
        suggestions(Direction::Back, false),
        ["aegis-updates plan resume p-1"]
    );
    assert_eq!(
        suggestions(Direction::Forward, false),
        [
            "aegis-updates plan resume p-1",
            "aegis-updates rollback p-1"
        ]
    );
}

#[test]
fn members_check_names_lagging_nodes() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.set_lagging(3);
    let wait = single_wait(&fixture);
    assert_eq!(
        (wait.code.as_str(), wait.subject.as_deref()),
        ("gate_members", Some("n2"))
    );
    assert!(
        wait.detail.ends_with("lagging or unreachable: n3"),
        "{wait:?}"
    );
}

#[test]
fn unreachable_slot_holder_is_reported() {
    let mut fixture = Fixture::with_nodes(5);
    fixture.give_slot(4);
    fixture.set_unreachable(4, 1);
    assert_eq!(fixture.waits(), ["gate_slot", "slot_held_by_silent"]);
}

#[test]
fn waits_are_reported_alongside_a_grant() {
    let mut fixture = Fixture::with_nodes(5);
    fixture.plan().strategy.max_unavailable = 2;
    fixture.give_slot(4);
    fixture.progress(4).status = progress::Status::Updating { step: None };
    let decision = fixture.decide();
    assert!(decision.proposal.is_some());
    assert_eq!(decision.delays.len(), 1, "expected a wait for n4");
    // The same holds in a rollback: `n2` is in progress while `n3` gets a grant.
    let mut rollback = Fixture::with_nodes(3);
    rollback.mark_updated([2, 3]);
    rollback.begin_rollback();
    rollback.set_unhealthy(2, 0);
    rollback.progress(2).since_run_ms = 1;
    let grant = rollback
        .decide()
        .proposal
        .expect("a grant for the unhealthy node");
    rollback.commit(grant);
    rollback.set_unhealthy(3, 0);
    let decision = rollback.decide();
    assert!(decision.proposal.is_some());
    assert_eq!(decision.delays.len(), 1, "expected a wait for n2");
}

/// One unreachable daemon blocks several checks, and overriding only one of them would not help.
#[test]
fn override_is_suggested_only_if_it_helps() {
    let node = "n2".parse().expect("a name");
    let is_offered = |blocked: &[Gate]| {
        let blocked: Vec<_> = blocked
            .iter()
            .map(|gate| BlockedGate::new(*gate, ""))
            .collect();
        let mut waits = gates(PlanId(1), &node, &blocked);
        waits.any(|wait| !wait.help.is_empty())
    };
    assert!(is_offered(&[Gate::Outsiders]));
    assert!(!is_offered(&[Gate::Outsiders, Gate::Members]));
}
