//! Tests the conditions that must hold before a plan updates its first node, and the point of no
//! return of an irreversible release.

use crate::base::failure::Class;
use crate::base::ids::{PlanId, SnapshotId};
use crate::base::limits::{RECENT_PLANS_KEPT, SNAPSHOT_EVERY_PLANS};
use crate::fleet::intent::PermitKind;
use crate::plans::gates::Gate;
use crate::plans::plan::{Direction, Status};
use crate::plans::progress;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::plan::roll_back_plan::targets;
use crate::state_machine::commands::{
    AdvanceEpoch, ApproveSnapshot, CancelPlan, Command, ExecutePlan, LoseQuorum, NoteBackup,
    Purpose, ResumePlan, RollBackPlan,
};
use crate::state_machine::preconditions::basis;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::snapshots::fence;
use crate::state_machine::test_log::{Log, PLAN, execute, healthy, name, new, spec};

/// Completes the state snapshot in progress, if any, with approvals from a majority.
fn members_agree(log: &mut Log) {
    let Some(snapshot) = fence(&log.state).map(|fenced| fenced.id) else {
        return;
    };
    for number in 1..=2 {
        let (node, found) = (name(number), new().digest);
        log.member_says(
            number,
            ApproveSnapshot {
                snapshot,
                node,
                found,
                signed: None,
            }
            .into(),
        )
        .unwrap();
    }
}

#[test]
fn no_node_is_taken_before_every_backup_and_a_failed_one_pauses() {
    let mut log = Log::rolling(
        3,
        Strategy {
            snapshot: true,
            ..Strategy::default()
        },
    );
    let says = |log: &mut Log, snapshot, number, made| {
        let note = NoteBackup {
            snapshot: SnapshotId(snapshot),
            node: name(number),
            made,
        };
        log.member_says(number, note.into()).unwrap();
        members_agree(log);
        log.shut(log.grant(2, Purpose::Update, &[]))
    };
    says(&mut log, 1, 3, Err("no room".to_owned()));
    assert!(
        log.plan()
            .detail
            .as_ref()
            .unwrap()
            .ends_with("n3 made no backup: no room")
    );
    log.order(
        ResumePlan {
            plan: PLAN,
            direction: None,
        }
        .into(),
    )
    .unwrap();
    for (snapshot, number) in [(2, 1), (2, 2), (1, 3)] {
        assert_eq!(
            says(&mut log, snapshot, number, Ok("b".to_owned())),
            Some(Gate::Snapshot)
        );
    }
    assert_eq!(says(&mut log, 2, 3, Ok("b".to_owned())), None);
    log.update(2);
    // Remove the backup of `n3`, as if the node had been skipped when the snapshot was taken.
    log.state
        .snapshots
        .get_mut(&SnapshotId(2))
        .unwrap()
        .backups
        .remove(&name(3));
    log.order(AdvanceEpoch { from: 0 }.into()).unwrap();
    assert_eq!(
        log.shut(log.grant(3, Purpose::Update, &[])),
        Some(Gate::Snapshot)
    );
}

#[test]
fn a_hard_fork_begins_in_the_epoch_in_which_it_was_made_or_not_at_all() {
    let fork = || Strategy {
        hard_fork: true,
        ..Strategy::default()
    };
    let later = |mut log: Log| {
        let from = log.state.head.identity_epoch;
        log.order(AdvanceEpoch { from }.into()).unwrap();
        log
    };
    let mut pending = Log::of(3);
    pending.order(spec(fork()).into()).unwrap();
    assert!(matches!(
        later(pending).order(execute()),
        Err(Refusal::EpochFenced { .. })
    ));
    assert_eq!(later(Log::rolling(3, fork())).status(), Status::Failed);
    assert_eq!(
        later(Log::rolling(3, Strategy::default())).status(),
        Status::InProgress
    );
    let mut begun = Log::rolling(3, fork());
    begun.lead(begun.grant(2, Purpose::Update, &[]));
    assert_eq!(later(begun).status(), Status::InProgress);
}

#[test]
fn what_was_previewed_is_refused_once_one_of_its_nodes_runs_something_else() {
    let mut log = Log::of(3);
    let mut asked = spec(Strategy::default());
    asked.nodes = Some([name(2)].into());
    let basis = basis(&log.state, asked.nodes.as_ref());
    log.order(asked.into()).unwrap();
    let execute = || {
        ExecutePlan {
            plan: PLAN,
            revision: None,
            basis,
        }
        .into()
    };
    log.node(3).database = healthy(new());
    log.node(2).database.healthy = false;
    assert_eq!(log.refuses(1, execute()), None);
    log.node(2).database = healthy(new());
    assert_eq!(log.refuses(1, execute()), Some(Refusal::PreviewOutdated));
}

/// Otherwise a plan that is started within seconds of a node joining would be rejected.
#[test]
fn the_first_report_of_a_node_is_no_change_since_the_preview() {
    let mut log = Log::of(3);
    let reported = std::mem::take(&mut log.node(2).database);
    let execute = ExecutePlan {
        plan: PLAN,
        revision: None,
        basis: basis(&log.state, None),
    };
    log.order(spec(Strategy::default()).into()).unwrap();
    log.node(2).database = reported;
    assert_eq!(log.refuses(1, execute.into()), None);
}

#[test]
fn the_way_back_is_open_until_the_first_restart_permit() {
    let plan = PLAN;
    let back = || {
        Command::from(RollBackPlan {
            plan,
            nodes: None,
            data: Default::default(),
        })
    };
    let refused = Some(Refusal::PastNoReturn { plan });
    let mut log = Log::rolling(3, Strategy::default());
    log.plan().release.as_mut().unwrap().irreversible = true;
    let mut drained = log.again();
    drained.lead(drained.grant(2, Purpose::Update, &[]));
    drained.permit(2, PermitKind::Drain).unwrap();
    assert_eq!(drained.refuses(1, back()), None);
    drained.permit(2, PermitKind::Restart).unwrap();
    assert_eq!(drained.refuses(1, back()), refused);

    log.update(2);
    log.lead(
        LoseQuorum {
            plan,
            lost: vec![name(3)],
        }
        .into(),
    );
    assert!(matches!(log.status(), Status::Paused { .. }));
    let direction = Some(Direction::Back);
    assert_eq!(
        log.refuses(1, ResumePlan { plan, direction }.into()),
        refused
    );
    log.order(CancelPlan { plan }.into()).unwrap();
    assert_eq!(
        (log.status(), log.refuses(1, back())),
        (Status::Cancelled, refused)
    );
}

#[test]
fn old_plans_leave_memory_though_nobody_asks_for_a_snapshot() {
    let mut log = Log::of(3);
    for plan in (1..=4 * SNAPSHOT_EVERY_PLANS).map(PlanId) {
        log.order(spec(Strategy::default()).into()).unwrap();
        log.order(
            ExecutePlan {
                plan,
                revision: None,
                basis: None,
            }
            .into(),
        )
        .unwrap();
        members_agree(&mut log);
        log.order(CancelPlan { plan }.into()).unwrap();
        log.plan().past_no_return = true;
    }
    assert_eq!(log.state.plans.len(), RECENT_PLANS_KEPT + 1);
}

/// Rolling back an earlier plan for the same irreversible release would take a healthy database
/// down.
#[test]
fn no_other_plan_for_the_same_release_leads_back_either() {
    let mut log = Log::rolling(3, Strategy::default());
    let mut failed = log.plan().clone();
    (failed.id, failed.status) = (PlanId(0), Status::Failed);
    log.state.plans.insert(failed.clone());
    log.plan().release.as_mut().unwrap().irreversible = true;
    log.update(2);
    log.order(CancelPlan { plan: PLAN }.into()).unwrap();
    assert!(targets(&log.state, &failed).is_empty());
    let back = RollBackPlan {
        plan: failed.id,
        nodes: None,
        data: Default::default(),
    };
    assert_eq!(
        log.order(back.into()),
        Err(Refusal::PastNoReturn { plan: PLAN })
    );
}

/// The node was already down on the previous release and did not recover in the rollback. The new
/// release never ran there.
#[test]
fn a_release_is_not_blamed_for_the_one_that_a_node_goes_back_to() {
    let mut log = Log::rolling(3, Strategy::default());
    let (class, detail) = (Class::HealthGateFailed, "it crashes".to_owned());
    log.progress(2).status = progress::Status::NeedsOperator { class, detail };
    log.order(AdvanceEpoch { from: 0 }.into()).unwrap();
    assert_eq!(
        (log.status(), log.state.quarantine.len()),
        (Status::Failed, 0)
    );
}

#[test]
fn a_later_release_is_irreversible_for_the_nodes_that_have_not_changed_their_data_yet() {
    for (number, inherits) in [(2, false), (3, true)] {
        let mut log = Log::rolling(3, Strategy::default());
        log.plan().release.as_mut().unwrap().irreversible = true;
        log.update(2);
        log.order(CancelPlan { plan: PLAN }.into()).unwrap();
        let mut later = spec(Strategy::default());
        later.release.as_mut().unwrap().version.patch += 1;
        later.nodes = Some([name(number)].into());
        log.order(later.into()).unwrap();
        let (plan, revision, basis) = (PlanId(2), None, None);
        log.order(
            ExecutePlan {
                plan,
                revision,
                basis,
            }
            .into(),
        )
        .unwrap();
        assert_eq!(log.state.plans[&plan].is_irreversible(), inherits);
    }
}
