//! Tests of how the leader handles nodes that miss a deadline, stay unhealthy or become
//! unreachable.
//!
//! `run_ms` is the replicated clock for deadlines, which nearly stops while the cluster has no
//! quorum. In the fixture, node 2 is named `n2`, and node 1 is the leader.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{Generation, PlanId};
use aegis_updates_model::base::limits::{ISOLATED_AFTER, PERMIT_WAIT, RECONNECT_GRACE};
use aegis_updates_model::fleet::intent::{Goal, Permit, PermitKind};
use aegis_updates_model::fleet::node::ReportedResult;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::fleet::view::Liveness;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::plan::{Direction, Status as Plan};
use aegis_updates_model::plans::progress::{Status, Step};
use aegis_updates_model::plans::spec::Binary;

use super::fixture::{Fixture, name};
use crate::state_machine::commands::{Command, FailNode, RecordUnreachable, Tick};

/// Returns the node that the leader proposes to fail, and the failure class.
fn failed_node(fixture: &Fixture) -> Option<(String, Class)> {
    match fixture.decide().proposal {
        Some(Command::FailNode(FailNode { node, class, .. })) => Some((node.to_string(), class)),
        _ => None,
    }
}

/// Returns a cluster in which `n2` has this status and a matching intent that its host has not
/// completed.
fn with_status(status: Status) -> Fixture {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().strategy.deadlines = deadlines();
    let grant = fixture.decide().proposal.expect("a grant");
    fixture.commit(grant);
    let is_rollback = matches!(status, Status::RollingBack { .. });
    if is_rollback {
        fixture.begin_rollback();
    }
    let target = Binary {
        version: "1.0.0".to_owned(),
        digest: Digest::of(b"old"),
    };
    let intent = fixture.node(2).intent.as_mut().expect("an intent");
    match status {
        Status::Pending | Status::Staging => {
            intent.goal = Goal::Stage {
                target,
                url: None,
                allow_drift: false,
                back_up_data: false,
            }
        }
        Status::RollingBack { .. } => {
            intent.goal = Goal::Rollback {
                target,
                is_unhealthy: false,
                must_keep_writes: false,
            }
        }
        _ => {}
    }
    fixture.progress(2).status = status;
    fixture
}

/// Returns distinct deadlines, none of which is a sum of others, so that a test detects a mix-up.
fn deadlines() -> Deadlines {
    Deadlines {
        staging: Millis(1_000_001),
        drain_grace: Millis(1_000_010),
        drain: Millis(1_000_100),
        flush: Millis(1_001_000),
        backup: Millis(1_010_000),
        stop: Millis(1_100_000),
        start: Millis(2_000_000),
        restart_retries: 2,
        verify: Millis(3_000_000),
        rejoin: Millis(4_000_000),
        ready_settle: Millis(4_000_001),
        soak: Millis(5_000_000),
        health_grace: Millis(5_000_001),
        ..Deadlines::default()
    }
}

/// Sets the time that `n2` has spent in its current step, in milliseconds.
fn set_elapsed(fixture: &mut Fixture, elapsed_ms: u64) {
    fixture.progress(2).since_run_ms = 0;
    fixture.state.head.clock.run_ms = elapsed_ms;
}

#[test]
fn step_fails_after_deadline_plus_reconnect_grace() {
    let updating = |step| Status::Updating { step };
    let rolling_back = |step| Status::RollingBack { step };
    // Each case is a status, the total time in ms that `deadlines()` allows for it, and the failure
    // class.
    let cases = [
        (Status::Pending, 1_000_001, Class::StagingFailed),
        (Status::Staging, 1_000_001, Class::StagingFailed),
        (updating(None), 2 * PERMIT_WAIT.0, Class::DrainFailed),
        (
            updating(Some(Step::Draining)),
            // drain_grace + drain
            2_000_110,
            Class::DrainFailed,
        ),
        (
            updating(Some(Step::Flushing)),
            1_001_000,
            Class::FlushFailed,
        ),
        (
            updating(Some(Step::BackingUp)),
            2 * 1_010_000,
            Class::ApplyFailed,
        ),
        (
            updating(Some(Step::Swapping)),
            // backup + drain_grace + the wait for the restart permit
            1_010_000 + 1_000_010 + PERMIT_WAIT.0,
            Class::ApplyFailed,
        ),
        (
            updating(Some(Step::Restarting)),
            // stop + three attempts at start
            7_100_000,
            Class::ApplyFailed,
        ),
        (
            updating(Some(Step::Verifying)),
            3_000_000,
            Class::RejoinFailed,
        ),
        (
            updating(Some(Step::Rejoining)),
            // rejoin + ready_settle
            8_000_001,
            Class::RejoinFailed,
        ),
        (
            updating(Some(Step::Soaking)),
            // `Deadlines::soaking_max`
            100_000_010,
            Class::RejoinFailed,
        ),
        (
            rolling_back(Some(Step::Flushing)),
            1_001_000,
            Class::FlushFailed,
        ),
    ];
    for (status, deadline, class) in cases {
        let mut fixture = with_status(status.clone());
        set_elapsed(&mut fixture, deadline + RECONNECT_GRACE.0);
        assert_eq!(failed_node(&fixture), None, "{status:?}");
        set_elapsed(&mut fixture, deadline + RECONNECT_GRACE.0 + 1);
        let expected = Some(("n2".to_owned(), class));
        assert_eq!(failed_node(&fixture), expected, "{status:?}");
    }
}

#[test]
fn deadline_ignores_finished_unreachable_and_paused_nodes() {
    let overdue = || {
        let mut fixture = with_status(Status::Updating {
            step: Some(Step::Verifying),
        });
        set_elapsed(&mut fixture, 3_000_000 + RECONNECT_GRACE.0 + 1);
        fixture
    };
    assert!(failed_node(&overdue()).is_some());
    let mut finished = overdue();
    finished.node(2).result = Some(ReportedResult {
        outcome: IntentResult::Reverted,
        used_restart_permit: false,
    });
    assert_eq!(failed_node(&finished), None);
    let mut unreachable = overdue();
    unreachable.set_unreachable(2, 1);
    assert_eq!(failed_node(&unreachable), None);
    let mut paused = overdue();
    paused.plan().status = Plan::Paused {
        direction: Direction::Forward,
        quorum_lost: false,
    };
    paused.node(2).open_permits = vec![restart_permit(&paused)];
    assert_eq!(failed_node(&paused), None);
}

#[test]
fn time_without_contact_does_not_count_against_a_deadline() {
    let allowed_ms = 3_000_000 + RECONNECT_GRACE.0;
    let mut fixture = with_status(Status::Updating {
        step: Some(Step::Verifying),
    });
    fixture.node(2).open_permits = vec![restart_permit(&fixture)];
    set_elapsed(&mut fixture, allowed_ms + 1);
    fixture.progress(2).unreachable_since_run_ms = Some(1);
    let returned = fixture.decide().proposal.unwrap();
    assert!(
        matches!(returned, Command::RecordUnreachable(_)),
        "{returned:?}"
    );
    fixture.commit(returned);
    assert_eq!(failed_node(&fixture), None);
    fixture.state.head.clock.run_ms += allowed_ms + 1;
    assert!(failed_node(&fixture).is_some());
}

/// Returns a restart permit for `n2`. Without one, a pause would abandon the node's update instead
/// of letting it finish.
fn restart_permit(fixture: &Fixture) -> Permit {
    Permit {
        generation: fixture.state.node(&name(2)).expect("a node").generation,
        kind: PermitKind::Restart,
        attempt: 1,
    }
}

#[test]
fn unknown_health_fails_no_updated_node_and_loses_no_quorum() {
    for numbers in [&[2][..], &[2, 3]] {
        let mut fixture = Fixture::with_nodes(3);
        for &number in numbers {
            fixture.set_unhealthy(number, 600_000);
        }
        fixture.mark_updated(numbers.iter().copied());
        assert_ne!(fixture.decide().proposal, None);
        for &number in numbers {
            fixture.set_health_unknown(number);
        }
        assert_eq!(fixture.decide().proposal, None);
    }
}

#[test]
fn data_checks_extend_the_verify_deadline() {
    let step = Some(Step::Verifying);
    for status in [Status::Updating { step }, Status::RollingBack { step }] {
        let mut fixture = with_status(status);
        fixture.plan().data = Some(Default::default());
        // Twice `verify`, and `backup`.
        set_elapsed(&mut fixture, 7_010_000 + RECONNECT_GRACE.0);
        assert_eq!(failed_node(&fixture), None);
        fixture.state.head.clock.run_ms += 1;
        assert_eq!(
            failed_node(&fixture),
            Some(("n2".to_owned(), Class::RejoinFailed))
        );
    }
}

#[test]
fn only_updated_nodes_fail_for_staying_unhealthy() {
    let unhealthy = || {
        let mut fixture = Fixture::with_nodes(3);
        let grace = fixture.plan().strategy.deadlines.health_grace;
        fixture.set_unhealthy(2, grace.0 + 1);
        fixture
    };
    assert_eq!(failed_node(&unhealthy()), None);
    let mut updated = unhealthy();
    updated.mark_updated([2]);
    let expected = Some(("n2".to_owned(), Class::HealthGateFailed));
    assert_eq!(failed_node(&updated), expected);
    updated.begin_rollback();
    assert_eq!(failed_node(&updated), None);
}

#[test]
fn node_that_an_operator_stopped_does_not_fail() {
    for is_stopped in [true, false] {
        let mut updated = Fixture::with_nodes(3);
        updated.mark_updated([2]);
        let mut soaking = with_status(Status::Updating {
            step: Some(Step::Soaking),
        });
        set_elapsed(&mut soaking, 1_000_000_000);
        for mut fixture in [updated, soaking] {
            fixture.set_unhealthy(2, 600_000);
            let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
                panic!("the host should have a recent sample");
            };
            let sample = std::sync::Arc::make_mut(sample);
            sample.remarks.is_stopped_on_request = is_stopped;
            assert_eq!(failed_node(&fixture).is_none(), is_stopped);
        }
    }
}

#[test]
fn sample_from_before_the_result_does_not_fail_a_repaired_node() {
    let earlier = Generation::default();
    let current = earlier.next();
    for (generation, step, is_failed) in [
        (earlier, None, false),
        (current, Some(Step::Restarting), false),
        (current, None, true),
    ] {
        let mut fixture = Fixture::with_nodes(3);
        fixture.mark_updated([2]);
        fixture.node(2).generation = current;
        fixture.set_unhealthy(2, 600_000);
        let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
            panic!("the host should have a recent sample");
        };
        let sample = std::sync::Arc::make_mut(sample);
        sample.generation = generation;
        sample.step = step;
        let failed = failed_node(&fixture);
        assert_eq!(failed.is_some(), is_failed, "{generation}, {step:?}");
    }
}

#[test]
fn outage_starts_when_the_host_was_last_seen() {
    let mut fixture = Fixture::with_nodes(3);
    for _ in 0..12 {
        fixture.commit(Tick::after(0).into());
    }
    fixture.set_unreachable(2, 11_000);
    fixture.commit(fixture.decide().proposal.unwrap());
    let since_ms = fixture.progress(2).unreachable_since_run_ms.unwrap();
    assert_eq!(fixture.state.run_ms() - since_ms, 11_000);
}

#[test]
fn reachability_changes_are_recorded_once() {
    let mut fixture = Fixture::with_nodes(3);
    let reachable_host = fixture.host(2).clone();
    let record = |fixture: &Fixture, is_reachable: bool| {
        let (plan, node) = (PlanId(1), name(2));
        let record = RecordUnreachable {
            plan,
            node,
            is_reachable,
            unreachable_for_ms: (!is_reachable).then_some(ISOLATED_AFTER.0 + 1),
        };
        assert_eq!(
            fixture.decide().proposal,
            Some(Command::RecordUnreachable(record.clone()))
        );
        Command::RecordUnreachable(record)
    };
    // A host counts as unreachable only after `ISOLATED_AFTER`.
    fixture.set_unreachable(2, ISOLATED_AFTER.0);
    assert_eq!(fixture.decide().proposal, None);
    fixture.set_unreachable(2, ISOLATED_AFTER.0 + 1);
    let became_unreachable = record(&fixture, false);
    fixture.commit(became_unreachable);
    assert_eq!(fixture.decide().proposal, None);
    // Mark the nodes as updated, or a grant would take priority.
    fixture.progress(2).status = Status::Updated;
    fixture.mark_updated([1, 3]);
    *fixture.host(2) = reachable_host;
    let became_reachable = record(&fixture, true);
    fixture.commit(became_reachable);
    assert_eq!(fixture.progress(2).unreachable_since_run_ms, None);
}

/// The leader must allow for the data-directory copy, or it would fail a node that is still within
/// its host's deadline.
#[test]
fn data_copy_extends_restart_deadline() {
    let step = Some(Step::Restarting);
    let mut fixture = with_status(Status::Updating { step });
    // The elapsed time (90,000 s) exceeds the restart deadline, but not the time allowed for the
    // copy.
    fixture.plan().strategy.deadlines.backup = Millis::seconds(100_000);
    fixture.state.head.clock.run_ms += 90_000_000;
    assert!(failed_node(&fixture).is_some());
    fixture.plan().release.as_mut().unwrap().back_up_data = true;
    assert_eq!(failed_node(&fixture), None);
}
