//! Tests the conditions that must hold before a plan updates its first node, the point of no return
//! of an irreversible release, and the pruning of old plans.
//!
//! The point of no return is the plan's first permit to restart a node. A state snapshot is a
//! majority-signed digest of the cluster state. The identity epoch counts changes to members and
//! administrators. A hard fork stops every database before it starts any.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{PlanId, SnapshotId};
use aegis_updates_model::base::limits::{RECENT_PLANS_KEPT, SNAPSHOT_EVERY_PLANS};
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::{Direction, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::plan::roll_back_plan::targets;
use crate::state_machine::commands::{
    AdvanceEpoch, ApproveSnapshot, CancelPlan, Command, ExecutePlan, Purpose, RecordBackup,
    RecordQuorumLoss, ResumePlan, RollBackPlan,
};
use crate::state_machine::preconditions::preview_digest;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::snapshots::blocking_snapshot;
use crate::state_machine::test_log::{PLAN, TestCluster, execute, healthy, name, new_binary, spec};

/// Completes the state snapshot in progress, if any, with approvals from a majority.
fn complete_snapshot(cluster: &mut TestCluster) {
    let Some(snapshot) = blocking_snapshot(&cluster.state).map(|fenced| fenced.id) else {
        return;
    };
    for number in 1..=2 {
        let (node, digest) = (name(number), new_binary().digest);
        cluster
            .apply_as_member(
                number,
                ApproveSnapshot {
                    snapshot,
                    node,
                    digest,
                    signed: None,
                }
                .into(),
            )
            .unwrap();
    }
}

#[test]
fn grants_wait_for_backups_and_failed_backup_pauses() {
    let mut cluster = TestCluster::rolling(
        3,
        Strategy {
            snapshot: true,
            ..Strategy::default()
        },
    );
    // Reports a node's database backup for a snapshot, and returns the safety check that then
    // blocks the grant, the leader's decision to update `n2`.
    let report_backup = |cluster: &mut TestCluster, snapshot, number, result| {
        let backup = RecordBackup {
            snapshot: SnapshotId(snapshot),
            node: name(number),
            result,
        };
        cluster.apply_as_member(number, backup.into()).unwrap();
        complete_snapshot(cluster);
        cluster.blocking_gate(cluster.grant(2, Purpose::Update, &[]))
    };
    // A failed backup pauses the plan. Resuming it starts snapshot 2.
    report_backup(&mut cluster, 1, 3, Err("no room".to_owned()));
    assert!(
        cluster
            .plan()
            .detail
            .as_ref()
            .unwrap()
            .ends_with("the database backup on n3 failed: no room")
    );
    cluster
        .apply_as_operator(
            ResumePlan {
                plan: PLAN,
                direction: None,
            }
            .into(),
        )
        .unwrap();
    // The backup of `n3` belongs to snapshot 1, so snapshot 2 is still incomplete.
    for (snapshot, number) in [(2, 1), (2, 2), (1, 3)] {
        assert_eq!(
            report_backup(&mut cluster, snapshot, number, Ok("b".to_owned())),
            Some(Gate::Snapshot)
        );
    }
    assert_eq!(report_backup(&mut cluster, 2, 3, Ok("b".to_owned())), None);
    cluster.update(2);
    // Remove the backup of `n3`, as if the node had been skipped when the snapshot was taken.
    cluster
        .state
        .snapshots
        .get_mut(&SnapshotId(2))
        .unwrap()
        .backups
        .remove(&name(3));
    cluster
        .apply_as_operator(AdvanceEpoch { from: 0 }.into())
        .unwrap();
    assert_eq!(
        cluster.blocking_gate(cluster.grant(3, Purpose::Update, &[])),
        Some(Gate::Snapshot)
    );
}

#[test]
fn hard_fork_must_start_in_its_identity_epoch() {
    let fork = || Strategy {
        hard_fork: true,
        ..Strategy::default()
    };
    let in_next_epoch = |mut cluster: TestCluster| {
        let from = cluster.state.head.identity_epoch;
        cluster
            .apply_as_operator(AdvanceEpoch { from }.into())
            .unwrap();
        cluster
    };
    // A new epoch ends a hard fork that has not started on any node. Other plans continue.
    let mut pending = TestCluster::with_nodes(3);
    pending.apply_as_operator(spec(fork()).into()).unwrap();
    assert!(matches!(
        in_next_epoch(pending).apply_as_operator(execute()),
        Err(Refusal::EpochFenced { .. })
    ));
    assert_eq!(
        in_next_epoch(TestCluster::rolling(3, fork())).status(),
        Status::Failed
    );
    assert_eq!(
        in_next_epoch(TestCluster::rolling(3, Strategy::default())).status(),
        Status::InProgress
    );
    let mut started = TestCluster::rolling(3, fork());
    started.apply_as_leader(started.grant(2, Purpose::Update, &[]));
    assert_eq!(in_next_epoch(started).status(), Status::InProgress);
}

#[test]
fn changed_binary_invalidates_preview() {
    let mut cluster = TestCluster::with_nodes(3);
    let mut requested = spec(Strategy::default());
    requested.nodes = Some([name(2)].into());
    let digest_at_preview = preview_digest(&cluster.state, requested.nodes.as_ref());
    cluster.apply_as_operator(requested.into()).unwrap();
    let execute = || {
        ExecutePlan {
            plan: PLAN,
            revision: None,
            preview_digest: digest_at_preview,
        }
        .into()
    };
    // Neither a node outside the plan nor a change in health invalidates the preview.
    cluster.node(3).database = healthy(new_binary());
    cluster.node(2).database.healthy = false;
    assert_eq!(cluster.rejection(1, execute()), None);
    cluster.node(2).database = healthy(new_binary());
    assert_eq!(
        cluster.rejection(1, execute()),
        Some(Refusal::PreviewOutdated)
    );
}

/// Otherwise, a plan that is started within seconds of a node joining would be rejected.
#[test]
fn first_report_does_not_invalidate_preview() {
    let mut cluster = TestCluster::with_nodes(3);
    let reported = std::mem::take(&mut cluster.node(2).database);
    let execute = ExecutePlan {
        plan: PLAN,
        revision: None,
        preview_digest: preview_digest(&cluster.state, None),
    };
    cluster
        .apply_as_operator(spec(Strategy::default()).into())
        .unwrap();
    cluster.node(2).database = reported;
    assert_eq!(cluster.rejection(1, execute.into()), None);
}

#[test]
fn irreversible_plan_allows_rollback_until_restart_permit() {
    let plan = PLAN;
    let rollback = || {
        Command::from(RollBackPlan {
            plan,
            nodes: None,
            data: Default::default(),
        })
    };
    let refused = Some(Refusal::PastNoReturn { plan });
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.plan().release.as_mut().unwrap().irreversible = true;
    let mut drained = cluster.fork();
    drained.apply_as_leader(drained.grant(2, Purpose::Update, &[]));
    drained.permit(2, PermitKind::Drain).unwrap();
    assert_eq!(drained.rejection(1, rollback()), None);
    drained.permit(2, PermitKind::Restart).unwrap();
    assert_eq!(drained.rejection(1, rollback()), refused);

    // Past the point of no return, neither a quorum loss, a resume nor a cancelled plan can roll
    // back.
    cluster.update(2);
    cluster.apply_as_leader(
        RecordQuorumLoss {
            plan,
            down_nodes: vec![name(3)],
        }
        .into(),
    );
    assert!(matches!(cluster.status(), Status::Paused { .. }));
    let direction = Some(Direction::Back);
    assert_eq!(
        cluster.rejection(1, ResumePlan { plan, direction }.into()),
        refused
    );
    cluster
        .apply_as_operator(CancelPlan { plan }.into())
        .unwrap();
    assert_eq!(
        (cluster.status(), cluster.rejection(1, rollback())),
        (Status::Cancelled, refused)
    );
}

#[test]
fn old_plans_are_pruned_without_manual_snapshot() {
    let mut cluster = TestCluster::with_nodes(3);
    for plan in (1..=4 * SNAPSHOT_EVERY_PLANS).map(PlanId) {
        cluster
            .apply_as_operator(spec(Strategy::default()).into())
            .unwrap();
        cluster
            .apply_as_operator(
                ExecutePlan {
                    plan,
                    revision: None,
                    preview_digest: None,
                }
                .into(),
            )
            .unwrap();
        complete_snapshot(&mut cluster);
        cluster
            .apply_as_operator(CancelPlan { plan }.into())
            .unwrap();
        cluster.plan().past_point_of_no_return = true;
    }
    assert_eq!(cluster.state.plans.len(), RECENT_PLANS_KEPT + 1);
}

/// Rolling back an earlier plan for the same irreversible release would take a healthy database
/// down.
#[test]
fn point_of_no_return_blocks_earlier_plans_rollback() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    // Insert an earlier, failed plan for the same release.
    let mut failed = cluster.plan().clone();
    (failed.id, failed.status) = (PlanId(0), Status::Failed);
    cluster.state.plans.insert(failed.clone());
    cluster.plan().release.as_mut().unwrap().irreversible = true;
    cluster.update(2);
    cluster
        .apply_as_operator(CancelPlan { plan: PLAN }.into())
        .unwrap();
    assert!(targets(&cluster.state, &failed).is_empty());
    let rollback = RollBackPlan {
        plan: failed.id,
        nodes: None,
        data: Default::default(),
    };
    assert_eq!(
        cluster.apply_as_operator(rollback.into()),
        Err(Refusal::PastNoReturn { plan: PLAN })
    );
}

/// The node was already down on the previous release and did not recover in the rollback. The new
/// release never ran there.
#[test]
fn failed_rollback_does_not_quarantine_release() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    let (class, detail) = (Class::HealthGateFailed, "it crashes".to_owned());
    cluster.progress(2).status = progress::Status::NeedsOperator { class, detail };
    // Apply any entry, so that the state machine re-evaluates the plan.
    cluster
        .apply_as_operator(AdvanceEpoch { from: 0 }.into())
        .unwrap();
    assert_eq!(
        (cluster.status(), cluster.state.quarantine.len()),
        (Status::Failed, 0)
    );
}

#[test]
fn later_release_inherits_irreversibility_for_unmigrated_nodes() {
    // Only `n2` received the irreversible release, so a later release would still migrate `n3`.
    for (number, inherits) in [(2, false), (3, true)] {
        let mut cluster = TestCluster::rolling(3, Strategy::default());
        cluster.plan().release.as_mut().unwrap().irreversible = true;
        cluster.update(2);
        cluster
            .apply_as_operator(CancelPlan { plan: PLAN }.into())
            .unwrap();
        let mut later = spec(Strategy::default());
        later.release.as_mut().unwrap().version.patch += 1;
        later.nodes = Some([name(number)].into());
        cluster.apply_as_operator(later.into()).unwrap();
        let (plan, revision, digest_at_preview) = (PlanId(2), None, None);
        cluster
            .apply_as_operator(
                ExecutePlan {
                    plan,
                    revision,
                    preview_digest: digest_at_preview,
                }
                .into(),
            )
            .unwrap();
        assert_eq!(cluster.state.plans[&plan].is_irreversible(), inherits);
    }
}
