//! Tests that a waiting plan reports the reason, the time left and the commands that would help.

use super::table::Table;
use crate::base::ids::PlanId;
use crate::decision::waiting::{Wait, gates};
use crate::plans::gates::{BlockedGate, Gate};
use crate::plans::plan::{Direction, Status};
use crate::plans::progress;

fn only(table: &Table) -> Wait {
    let decision = table.decide();
    assert_eq!((decision.proposal, decision.handoff), (None, None));
    let [wait] = decision.waits.try_into().expect("one wait");
    wait
}

fn commands(wait: Wait) -> Vec<String> {
    wait.help.into_iter().map(|help| help.command).collect()
}

#[test]
fn a_plan_that_is_being_cancelled_or_was_given_notice_takes_nobody() {
    let mut table = Table::of(3);
    table.plan().cancelling = true;
    assert_eq!(only(&table).code, "cancelling");
    let mut table = Table::of(3);
    table.plan().notice_until_run_ms = Some(5);
    let wait = only(&table);
    assert_eq!(
        (wait.code.as_str(), wait.left_ms),
        ("rollback_notice", Some(5))
    );
    assert_eq!(commands(wait), ["aegis-updates plan pause p-1"]);
}

#[test]
fn a_paused_plan_says_what_an_operator_can_do_in_its_direction() {
    let helped = |of, quorum_lost| {
        let mut table = Table::of(3);
        table.plan().status = Status::Paused { of, quorum_lost };
        let wait = only(&table);
        assert_eq!(wait.code, "paused");
        commands(wait)
    };
    assert_eq!(
        helped(Direction::Forward, true),
        [
            "aegis-updates plan resume p-1 --forward",
            "aegis-updates rollback p-1"
        ]
    );
    assert_eq!(
        helped(Direction::Back, false),
        ["aegis-updates plan resume p-1"]
    );
    assert_eq!(
        helped(Direction::Forward, false),
        [
            "aegis-updates plan resume p-1",
            "aegis-updates rollback p-1"
        ]
    );
}

#[test]
fn a_gate_that_counts_voters_names_the_nodes_that_are_behind() {
    let mut table = Table::of(3);
    table.lag(3);
    let wait = only(&table);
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
fn a_slot_holder_that_is_silent_is_named_with_what_helps() {
    let mut table = Table::of(5);
    table.give_slot(4);
    table.silence(4, 1);
    assert_eq!(table.waits(), ["gate_slot", "slot_held_by_silent"]);
}

#[test]
fn what_one_node_waits_for_is_said_while_another_is_taken() {
    let mut table = Table::of(5);
    table.plan().strategy.max_unavailable = 2;
    table.give_slot(4);
    table.progress(4).status = progress::Status::Updating { step: None };
    let decision = table.decide();
    assert!(decision.proposal.is_some());
    assert_eq!(decision.waits.len(), 1, "expected a wait for n4");
    let mut back = Table::of(3);
    back.update([2, 3]);
    back.turn();
    back.sicken(2, 0);
    back.progress(2).since_run_ms = 1;
    let taken = back
        .decide()
        .proposal
        .expect("a grant for the unhealthy node");
    back.commit(taken);
    back.sicken(3, 0);
    let decision = back.decide();
    assert!(decision.proposal.is_some());
    assert_eq!(decision.waits.len(), 1, "expected a wait for n2");
}

/// One unreachable daemon blocks several checks, and overriding only one of them would not help.
#[test]
fn passing_a_gate_is_offered_only_where_it_would_help() {
    let node = "n2".parse().expect("a name");
    let is_offered = |shut: &[Gate]| {
        let shut: Vec<_> = shut
            .iter()
            .map(|gate| BlockedGate::new(*gate, ""))
            .collect();
        let mut waits = gates(PlanId(1), &node, &shut);
        waits.any(|wait| !wait.help.is_empty())
    };
    assert!(is_offered(&[Gate::Outsiders]));
    assert!(!is_offered(&[Gate::Outsiders, Gate::Members]));
}
