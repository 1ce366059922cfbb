//! Tests of how the leader handles nodes that miss a deadline, stay unhealthy or become
//! unreachable.

use super::table::{Table, name};
use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::failure::Class;
use crate::base::ids::PlanId;
use crate::base::limits::{ISOLATED_AFTER, PERMIT_WAIT, RECONNECT_GRACE};
use crate::fleet::intent::{Goal, Permit, PermitKind};
use crate::fleet::node::Answered;
use crate::fleet::observation::Answer;
use crate::plans::deadlines::Deadlines;
use crate::plans::plan::{Direction, Status as Plan};
use crate::plans::progress::{Status, Step};
use crate::plans::spec::Binary;
use crate::state_machine::commands::{Command, FailNode, NoteCutOff};

/// Returns the node that the leader proposes to fail, and the failure class.
fn failed(table: &Table) -> Option<(String, Class)> {
    match table.decide().proposal {
        Some(Command::FailNode(FailNode { node, class, .. })) => Some((node.to_string(), class)),
        _ => None,
    }
}

/// Returns a cluster in which `n2` has this status and a matching intent that its host has not
/// completed.
fn told(status: Status) -> Table {
    let mut table = Table::of(3);
    table.plan().strategy.deadlines = deadlines();
    let granted = table.decide().proposal.expect("a grant");
    table.commit(granted);
    let goes_back = matches!(status, Status::RollingBack { .. });
    if goes_back {
        table.turn();
    }
    let target = Binary {
        version: "1.0.0".to_owned(),
        digest: Digest::of(b"old"),
    };
    let intent = table.node(2).intent.as_mut().expect("an intent");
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
                marked: false,
                keeps_writes: false,
            }
        }
        _ => {}
    }
    table.progress(2).status = status;
    table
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
fn wait(table: &mut Table, spent: u64) {
    table.progress(2).since_run_ms = 0;
    table.state.head.clock.run_ms = spent;
}

#[test]
fn a_host_has_its_own_deadline_and_the_time_of_a_reconnection_for_every_step() {
    let of = |step| Status::Updating { step };
    let back = |step| Status::RollingBack { step };
    let cases = [
        (Status::Pending, 1_000_001, Class::StagingFailed),
        (Status::Staging, 1_000_001, Class::StagingFailed),
        (of(None), 2 * PERMIT_WAIT.0, Class::DrainFailed),
        (of(Some(Step::Draining)), 2_000_110, Class::DrainFailed),
        (of(Some(Step::Flushing)), 1_001_000, Class::FlushFailed),
        (of(Some(Step::BackingUp)), 2 * 1_010_000, Class::ApplyFailed),
        (
            of(Some(Step::Swapping)),
            1_010_000 + 1_000_010 + PERMIT_WAIT.0,
            Class::ApplyFailed,
        ),
        (
            of(Some(Step::Restarting)),
            7_100_000,
            Class::LauncherActivationFailed,
        ),
        (
            of(Some(Step::Verifying)),
            3_000_000,
            Class::HealthGateFailed,
        ),
        (of(Some(Step::Rejoining)), 8_000_001, Class::RejoinFailed),
        (
            of(Some(Step::Soaking)),
            100_000_010,
            Class::HealthGateFailed,
        ),
        (back(Some(Step::Flushing)), 1_001_000, Class::FlushFailed),
    ];
    for (status, deadline, class) in cases {
        let mut table = told(status.clone());
        wait(&mut table, deadline + RECONNECT_GRACE.0);
        assert_eq!(failed(&table), None, "{status:?}");
        wait(&mut table, deadline + RECONNECT_GRACE.0 + 1);
        let wanted = Some(("n2".to_owned(), class));
        assert_eq!(failed(&table), wanted, "{status:?}");
    }
}

#[test]
fn nobody_is_late_who_answered_or_is_silent_or_whose_plan_is_paused() {
    let late = || {
        let mut table = told(Status::Updating {
            step: Some(Step::Verifying),
        });
        wait(&mut table, 3_000_000 + RECONNECT_GRACE.0 + 1);
        table
    };
    assert!(failed(&late()).is_some());
    let mut answered = late();
    answered.node(2).answered = Some(Answered {
        answer: Answer::Reverted,
        acted: false,
    });
    assert_eq!(failed(&answered), None);
    let mut silent = late();
    silent.silence(2, 1);
    assert_eq!(failed(&silent), None);
    let mut paused = late();
    paused.plan().status = Plan::Paused {
        of: Direction::Forward,
        quorum_lost: false,
    };
    paused.node(2).open = vec![second(&paused)];
    assert_eq!(failed(&paused), None);
}

/// Returns a restart permit for `n2`, which keeps a pause from reverting the node.
fn second(table: &Table) -> Permit {
    Permit {
        generation: table.state.node(&name(2)).expect("a node").generation,
        kind: PermitKind::Restart,
        attempt: 1,
    }
}

#[test]
fn only_a_node_that_is_updated_and_not_taken_back_fails_for_staying_ill() {
    let ill = || {
        let mut table = Table::of(3);
        let grace = table.plan().strategy.deadlines.health_grace;
        table.sicken(2, grace.0 + 1);
        table
    };
    assert_eq!(failed(&ill()), None);
    let mut updated = ill();
    updated.update([2]);
    let wanted = Some(("n2".to_owned(), Class::HealthGateFailed));
    assert_eq!(failed(&updated), wanted);
    updated.turn();
    assert_eq!(failed(&updated), None);
}

#[test]
fn a_host_that_is_cut_off_is_noted_once_and_again_when_it_is_heard() {
    let mut table = Table::of(3);
    let heard = table.host(2).clone();
    let note = |table: &Table, is_heard| {
        let (plan, node) = (PlanId(1), name(2));
        let note = NoteCutOff {
            plan,
            node,
            is_heard,
        };
        assert_eq!(
            table.decide().proposal,
            Some(Command::NoteCutOff(note.clone()))
        );
        Command::NoteCutOff(note)
    };
    table.silence(2, ISOLATED_AFTER.0);
    assert_eq!(table.decide().proposal, None);
    table.silence(2, ISOLATED_AFTER.0 + 1);
    let lost = note(&table, false);
    table.commit(lost);
    assert_eq!(table.decide().proposal, None);
    // Mark the nodes as updated, or a grant would take priority.
    table.progress(2).status = Status::Updated;
    table.update([1, 3]);
    *table.host(2) = heard;
    let back = note(&table, true);
    table.commit(back);
    assert_eq!(table.progress(2).cut_off_since_run_ms, None);
}

/// The leader must allow for the data-directory copy, or it would fail a node that is still within
/// its host's deadline.
#[test]
fn a_node_whose_data_are_copied_has_the_time_for_that() {
    let step = Some(Step::Restarting);
    let mut table = told(Status::Updating { step });
    table.plan().strategy.deadlines.backup = Millis::seconds(100_000);
    table.state.head.clock.run_ms += 90_000_000;
    assert!(failed(&table).is_some());
    table.plan().release.as_mut().unwrap().back_up_data = true;
    assert_eq!(failed(&table), None);
}
