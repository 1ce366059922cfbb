//! Histories that the checker must reject at their last step.

use std::collections::BTreeSet;

use super::checker::{Checker, Violation};
use super::history::{
    NODES, Outcome, Release, Roll, RollbackPolicy, Scope, Setting, Started, Step, Version, Window,
};
use super::model::Ban;

const ANNA_ON_N1: Setting = Setting::ScopeApprover("core", 1, "anna");

/// Returns the outcome of a product that accepts `step`, and stores and records what it should.
fn accepted(checker: &Checker, step: &Step) -> Outcome {
    let mut model = checker.model.clone();
    let pending = model
        .pending
        .clone()
        .filter(|_| matches!(step, Step::Execute));
    model.apply(step, None);
    let stored = model.cluster.settings();
    Outcome {
        refusal: None,
        started: pending.map(|it| Started::Update(it.roll, None)),
        lifted: &checker.model.settings_before(step) - &stored,
        stored,
    }
}

/// Checks `steps`, which must pass, and then `last` with an outcome that `edit` has changed.
fn judge(steps: &[Step], last: &Step, edit: impl FnOnce(&mut Outcome)) -> Result<(), Violation> {
    let mut checker = Checker::default();
    for step in steps {
        let outcome = accepted(&checker, step);
        assert_eq!(checker.check(step, &outcome), Ok(()), "{step:?}");
    }
    let mut outcome = accepted(&checker, last);
    edit(&mut outcome);
    checker.check(last, &outcome)
}

/// Judges a leader that starts `started` after `steps`, in an open window unless they change it.
fn judge_leader(steps: &[Step], started: Option<Started>) -> Result<(), Violation> {
    let steps = [&[policy(Window::Always)], steps].concat();
    judge(&steps, &Step::Decide, |it| it.started = started)
}

fn policy(window: Window) -> Step {
    Step::SetPolicy(Some(window), BTreeSet::new())
}

fn publish(version: Version, edit: fn(&mut Release)) -> Step {
    let mut release = Release::default();
    edit(&mut release);
    Step::Publish(version, release)
}

fn plain(version: Version) -> Step {
    publish(version, |_| {})
}

fn fork(version: Version) -> Step {
    publish(version, |it| it.hard_fork = true)
}

fn roll(version: Version) -> Roll {
    Roll {
        version,
        nodes: NODES.into(),
        ..Roll::default()
    }
}

fn create(version: Version) -> Step {
    Step::Create(roll(version))
}

fn update(version: Version) -> Option<Started> {
    Some(Started::Update(roll(version), None))
}

fn rollback_of_n1(target: Version) -> Option<Started> {
    Some(Started::Rollback {
        targets: [(1, target)].into(),
        hard_fork: false,
    })
}

fn scope(approver: Option<&'static str>, rollback: Option<RollbackPolicy>) -> Step {
    let scope = Scope {
        nodes: [1].into(),
        approvers: approver.into_iter().collect(),
        rollback,
    };
    Step::SetScope("core", scope)
}

const fn back_up(is_older: bool) -> Step {
    Step::BackUp { is_older }
}

const fn restore() -> Step {
    Step::Restore {
        backup: 0,
        own_approvals: 0,
        own_scope: None,
    }
}

#[test]
fn automatic_roll_against_each_ban_is_rejected() {
    let format_change = publish(1, |it| it.changes_format = true);
    let supersede = Step::Supersede { version: 2, by: 3 };
    let cases = [
        (Ban::HardFork, vec![fork(1), plain(2)]),
        (Ban::HardFork, vec![fork(1), Step::Revoke(1), plain(2)]),
        (Ban::HardFork, vec![fork(2)]),
        (Ban::FormatChange, vec![format_change, plain(2)]),
        (Ban::Revoked, vec![plain(2), Step::Revoke(2)]),
        (Ban::Superseded, vec![plain(2), plain(3), supersede]),
        (Ban::Quarantined, vec![plain(2), Step::Quarantine(2)]),
        (Ban::Approvals, vec![plain(2), Step::SetApprovals(1)]),
        (
            Ban::ScopeApprover,
            vec![plain(2), scope(Some("anna"), None)],
        ),
        (Ban::Window, vec![plain(2), policy(Window::Afternoon)]),
        (Ban::Cohort, vec![publish(2, |it| it.cohort = Some("beta"))]),
        (
            Ban::NotBefore,
            vec![publish(2, |it| it.not_before = Some(1))],
        ),
        (Ban::Tried, vec![plain(2), create(2), Step::Cancel]),
        (Ban::NewerTried, vec![plain(2), plain(3), create(3)]),
        (
            Ban::TriedBeforeRestore,
            vec![plain(2), create(2), back_up(false), restore()],
        ),
        (
            Ban::UnconfirmedPolicy,
            vec![plain(2), back_up(true), restore()],
        ),
    ];
    assert_eq!(judge_leader(&[plain(2)], update(2)), Ok(()));
    for (ban, steps) in cases {
        let expected = Err(Violation::StartedAgainst(ban));
        assert_eq!(judge_leader(&steps, update(2)), expected, "{steps:?}");
    }
}

#[test]
fn manual_roll_against_a_ban_is_rejected() {
    let skips_fork = judge(&[fork(1), plain(2)], &create(2), |_| {});
    assert_eq!(skips_fork, Err(Violation::StartedAgainst(Ban::HardFork)));
    for (ban, step) in [
        (Ban::Revoked, Step::Revoke(1)),
        (Ban::Approvals, Step::SetApprovals(2)),
        (Ban::ScopeApprover, scope(Some("anna"), None)),
    ] {
        let steps = [plain(1), create(1), Step::Approve("ben"), step];
        let result = judge(&steps, &Step::Execute, |_| {});
        assert_eq!(result, Err(Violation::StartedAgainst(ban)));
    }
}

#[test]
fn plan_that_differs_from_its_request_or_its_scope_is_rejected() {
    let hard_fork = Roll {
        hard_fork: true,
        ..roll(1)
    };
    let result = judge(&[plain(1), create(1)], &Step::Execute, |it| {
        it.started = Some(Started::Update(hard_fork, None));
    });
    assert_eq!(result, Err(Violation::OtherPlan));
    let manual = RollbackPolicy::Manual;
    assert_eq!(
        judge_leader(&[plain(1), scope(None, Some(manual))], update(1)),
        Err(Violation::RollbackPolicyIgnored(manual))
    );
}

#[test]
fn automatic_rollback_against_each_ban_is_rejected() {
    let rolled = [plain(1), plain(2), create(2), Step::Execute];
    let manual = scope(None, Some(RollbackPolicy::Manual));
    for (ban, steps) in [
        (None, vec![Step::Revoke(2)]),
        (Some(Ban::NotRevoked), vec![]),
        (Some(Ban::Revoked), vec![Step::Revoke(2), Step::Revoke(1)]),
        (Some(Ban::ManualRollback), vec![Step::Revoke(2), manual]),
        (
            Some(Ban::Window),
            vec![Step::Revoke(2), policy(Window::Afternoon)],
        ),
    ] {
        let result = judge_leader(&[&rolled, &steps[..]].concat(), rollback_of_n1(1));
        assert_eq!(result.err(), ban.map(Violation::StartedAgainst));
    }
}

#[test]
fn rolling_rollback_of_a_hard_fork_is_rejected() {
    let steps = [fork(1), create(1), Step::Execute];
    let result = judge(&steps, &Step::RollBack, |it| it.started = rollback_of_n1(0));
    assert_eq!(result, Err(Violation::StartedAgainst(Ban::HardFork)));
}

#[test]
fn refusal_without_a_ban_is_rejected() {
    let steps = [plain(1), create(1), Step::Execute];
    for index in 1..steps.len() {
        let result = judge(&steps[..index], &steps[index], |it| {
            it.started = None;
            it.refusal = Some("no".to_owned());
        });
        assert_eq!(result, Err(Violation::Refused("no".to_owned())));
    }
    let future = publish(2, |it| it.not_before = Some(1));
    assert_eq!(
        judge_leader(&[plain(1), future], None),
        Err(Violation::NotRolled(1))
    );
    assert_eq!(
        judge_leader(&[plain(1), plain(2)], update(1)),
        Err(Violation::NotRolled(2))
    );
    assert_eq!(
        judge_leader(&[&steps[..], &[Step::Revoke(1)]].concat(), None),
        Err(Violation::NotRolledBack(1))
    );
}

#[test]
fn restriction_must_stay_or_be_named_in_the_journal() {
    let steps = [scope(Some("anna"), None), back_up(false)];
    let drop_approver = scope(None, None);
    assert_eq!(judge(&steps, &drop_approver, |_| {}), Ok(()));
    assert_eq!(
        judge(&steps, &drop_approver, |it| it.lifted.clear()),
        Err(Violation::Unrecorded(ANNA_ON_N1))
    );
    assert_eq!(
        judge(&steps, &drop_approver, |it| it.stored.extend([ANNA_ON_N1])),
        Err(Violation::Unexpected(ANNA_ON_N1))
    );
    for keeps_approver in [Step::AddNode("core", 2), restore()] {
        assert_eq!(
            judge(&steps, &keeps_approver, |it| it.stored.clear()),
            Err(Violation::Vanished(ANNA_ON_N1))
        );
        assert_eq!(
            judge(&steps, &keeps_approver, |it| it.lifted.extend([ANNA_ON_N1])),
            Err(Violation::FalselyRecorded(ANNA_ON_N1))
        );
    }
}
