//! Tests the order and the safety checks for a database that reports on its own replication. In the
//! fixture, node 1 is the Raft leader.

use std::sync::Arc;

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::handover::{Handover, Standing};
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::view::{Liveness, Replication};
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::strategy::Order;

use super::fixture::{Fixture, PLAN, name};
use crate::advice::{attention, handover};
use crate::decision::handover::facts;
use crate::decision::permit::check_permit;
use crate::decision::{gates, order};

fn report(fixture: &mut Fixture, number: u64, replication: Option<Replication>) {
    if let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness {
        Arc::make_mut(sample).replication = replication;
    }
}

fn set_lagging(fixture: &mut Fixture, number: u64) {
    let caught_up = Err("500 entries behind".to_owned());
    report(
        fixture,
        number,
        Some(Replication {
            group: Box::default(),
            is_leader: false,
            caught_up,
        }),
    );
}

/// Returns five caught-up members, so that `min_available` alone would allow a second one to stop.
/// Node 2 leads the database.
fn replicated() -> Fixture {
    let mut fixture = Fixture::with_nodes(5);
    for number in 1..=5 {
        let replication = Replication {
            group: Box::default(),
            is_leader: number == 2,
            caught_up: Ok(()),
        };
        report(&mut fixture, number, Some(replication));
    }
    fixture
}

/// The ways in which node 5 can fail to protect the data.
const FAULTS: [fn(&mut Fixture); 4] = [
    |fixture| set_lagging(fixture, 5),
    |fixture| report(fixture, 5, None),
    |fixture| fixture.set_unhealthy(5, 0),
    |fixture| fixture.set_unreachable(5, 4_000),
];

#[test]
fn database_leader_is_last_and_follows_the_raft_leader() {
    let mut fixture = replicated();
    let plan = fixture.plan().clone();
    let names = [1, 2, 3, 4, 5].map(name);
    let (state, view, names) = (&fixture.state, &fixture.view, names.each_ref());
    for nodes in [
        order::update_order(state, view, Order::Name, &names),
        order::rollback_order(state, view, &plan, &names),
    ] {
        let ordered: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(ordered, ["n3", "n4", "n5", "n1", "n2"]);
    }
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n3"));
}

#[test]
fn no_grant_or_permit_while_another_member_is_not_caught_up() {
    for fault in FAULTS {
        let mut fixture = replicated();
        fixture.commit(fixture.decide().proposal.unwrap());
        let permit = Permit {
            generation: fixture.node(3).generation,
            kind: PermitKind::Drain,
            attempt: 1,
        };
        let (plan, node) = (fixture.plan().clone(), fixture.node(3).clone());
        let passes = |Fixture { state, view }: &Fixture| {
            [
                gates::for_update(state, view, &plan, &node).is_empty(),
                gates::for_rollback(state, view, &plan, &node).is_empty(),
                check_permit(state, view, &node.name, &permit).is_ok(),
            ]
        };
        assert_eq!(passes(&fixture), [true; 3]);
        fault(&mut fixture);
        assert_eq!(passes(&fixture), [false; 3]);
        // The candidate's own sample may be stale by the time that it requests its permit.
        fixture.set_unreachable(3, 4_000);
        assert_eq!(passes(&fixture), [false; 3]);
    }
}

#[test]
fn skipped_member_may_be_down_but_may_not_lag() {
    for (fault, granted) in FAULTS.into_iter().zip([None, None, Some("n3"), Some("n3")]) {
        let mut fixture = replicated();
        fixture.progress(5).status = Status::Skipped {
            reason: String::new(),
        };
        fault(&mut fixture);
        assert_eq!(fixture.next_granted_node().as_deref(), granted);
    }
}

#[test]
fn lagging_member_is_rolled_back_but_not_updated() {
    let mut fixture = replicated();
    set_lagging(&mut fixture, 3);
    assert_eq!(fixture.waits(), ["gate_safe_to_stop"]);
    fixture.mark_updated([3]);
    fixture.begin_rollback();
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n3"));
}

fn set_standing(fixture: &mut Fixture, number: u64, standing: Standing) {
    if let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness {
        let replication = Arc::make_mut(sample).replication.as_mut().unwrap();
        replication.group.handover = Some(Handover {
            standing,
            hands_back: true,
            ..Handover::default()
        });
    }
}

#[test]
fn plan_waits_for_an_earlier_hand_back_until_it_fails() {
    let mut fixture = replicated();
    set_standing(&mut fixture, 3, Standing::Lent { plan: PLAN });
    assert!(fixture.next_granted_node().is_some());
    set_standing(&mut fixture, 3, Standing::Lent { plan: PlanId(0) });
    assert_eq!(fixture.waits(), [handover::HAND_BACK_CODE]);
    set_standing(&mut fixture, 3, Standing::Displaced { why: String::new() });
    assert!(fixture.next_granted_node().is_some());
    let waits = attention::explain(&fixture.state, &fixture.view);
    assert!(waits.iter().any(|it| it.code == "database_leader_moved"));
}

#[test]
fn only_a_required_handover_is_announced() {
    let mut fixture = replicated();
    let text = |it: &Fixture, node| handover::announcement(&it.state, &it.view, &name(node), false);
    assert_eq!(text(&fixture, 2), None);
    set_standing(&mut fixture, 2, Standing::Leader);
    assert!(text(&fixture, 2).unwrap().contains("move back"));
    set_standing(&mut fixture, 3, Standing::Lent { plan: PlanId(0) });
    assert_eq!(text(&fixture, 2), None);
    assert!(text(&fixture, 3).unwrap().contains("move back"));
}

#[test]
fn node_that_was_skipped_during_its_update_does_not_lead_again() {
    let mut fixture = replicated();
    fixture.progress(3).permitted = true;
    for (status, may_lead) in [
        (Status::Updated, true),
        (
            Status::Skipped {
                reason: String::new(),
            },
            false,
        ),
    ] {
        fixture.progress(3).status = status;
        let node = fixture.node(3).clone();
        assert_eq!(facts(&fixture.state, &node).obstacle.is_none(), may_lead);
    }
}

#[test]
fn hard_fork_is_blocked_if_a_handover_is_required() {
    let mut fixture = replicated();
    fixture.plan().strategy.hard_fork = true;
    let (plan, node) = (fixture.plan().clone(), fixture.node(3).clone());
    let is_blocked = |it: &Fixture| {
        let blocked = gates::for_update(&it.state, &it.view, &plan, &node);
        blocked
            .iter()
            .any(|gate| gate.detail.contains("without a handover"))
    };
    assert!(!is_blocked(&fixture));
    set_standing(&mut fixture, 2, Standing::Leader);
    assert!(is_blocked(&fixture));
}

#[test]
fn primary_without_peers_gets_a_warning() {
    let mut fixture = Fixture::with_nodes(1);
    let mut replication = Replication {
        group: Box::default(),
        is_leader: true,
        caught_up: Ok(()),
    };
    replication.group.handover = Some(Handover {
        is_alone: true,
        ..Handover::default()
    });
    report(&mut fixture, 1, Some(replication));
    let text = handover::announcement(&fixture.state, &fixture.view, &name(1), false);
    assert!(text.unwrap().contains("no other node"));
}

#[test]
fn missing_primary_is_reported_first() {
    let mut fixture = replicated();
    for number in 1..=5 {
        assert!(handover::missing_leader(&fixture.state, &fixture.view).is_none());
        set_lagging(&mut fixture, number);
        set_standing(&mut fixture, number, Standing::Follower);
    }
    let waits = attention::explain(&fixture.state, &fixture.view);
    assert_eq!(waits[0].code, "database_no_leader");
}
