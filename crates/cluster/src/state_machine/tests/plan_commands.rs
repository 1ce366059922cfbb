//! Tests operator commands on plans and slots: edit, pause, resume, cancel, roll back, skip, retry
//! and release. Covers the statuses in which each is allowed, and that repeating one is a no-op.
//!
//! A grant lets a plan disrupt a node and gives it a slot, one unit of `max_unavailable`. A permit
//! is the host's lease for a drain or restart. The restart permit is the commit point, after which
//! only a rollback undoes the update.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use std::collections::BTreeSet;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::node::Slot;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::plan::{Direction, Scope, Status};
use aegis_updates_model::plans::progress::{self, Step};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::{OnNodeFailure, OnQuorumLoss, Strategy};

use crate::state_machine::commands::{
    CancelPlan, Command, EditPlan, PausePlan, Purpose, ReleaseSlot, ResumePlan, RetryNode,
    RollBackPlan, SkipNode,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{
    PLAN, TestCluster, healthy, name, new_binary, old_binary, spec, updated,
};

const CANCEL: Command = Command::CancelPlan(CancelPlan { plan: PLAN });
const PAUSE: Command = Command::PausePlan(PausePlan { plan: PLAN });

fn rolling() -> TestCluster {
    TestCluster::rolling(3, Strategy::default())
}

/// Returns a plan that updated `n2` and is now paused in this direction.
fn paused(paused_direction: Direction, quorum_lost: bool) -> TestCluster {
    let mut cluster = rolling();
    cluster.update(2);
    if paused_direction == Direction::Back {
        cluster.apply_as_operator(rollback(None)).unwrap();
    }
    cluster.plan().status = Status::Paused {
        direction: paused_direction,
        quorum_lost,
    };
    cluster
}

#[test]
fn edited_timeouts_reach_running_node_of_active_plan() {
    let mut cluster = rolling();
    cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
    let deadlines = Deadlines {
        verify: Millis::seconds(600),
        ..Deadlines::default()
    };
    let edit = Command::EditPlan(EditPlan {
        plan: PLAN,
        deadlines: deadlines.clone(),
        source: None,
        revision: None,
        kept_waits: Default::default(),
    });
    let revision = cluster.plan().revision + 1;
    assert_eq!(
        cluster.apply_as_operator(edit.clone()),
        Ok(Reply::Plan { id: PLAN, revision })
    );
    assert_eq!(
        cluster.apply_as_operator(edit.clone()),
        Ok(Reply::Unchanged)
    );
    let intent = cluster.state.nodes[&name(2)].intent.clone().unwrap();
    assert_eq!(intent.deadlines, deadlines);
    cluster.plan().status = Status::Completed;
    assert!(matches!(
        cluster.apply_as_operator(edit),
        Err(Refusal::WrongStatus { .. })
    ));
}

fn rollback(nodes: Option<&[u64]>) -> Command {
    let to_names = |numbers: &[u64]| numbers.iter().map(|number| name(*number)).collect();
    Command::RollBackPlan(RollBackPlan {
        plan: PLAN,
        nodes: nodes.map(to_names),
        data: Default::default(),
    })
}

fn resume(direction: Option<Direction>) -> Command {
    Command::ResumePlan(ResumePlan {
        plan: PLAN,
        direction,
    })
}

fn is_wrong_status(result: Result<Reply, Refusal>) -> bool {
    matches!(result, Err(Refusal::WrongStatus { .. }))
}

#[test]
fn operator_change_increments_revision() {
    let mut cluster = rolling();
    let id = PLAN;
    assert_eq!(
        cluster.apply_as_operator(PAUSE),
        Ok(Reply::Plan { id, revision: 2 })
    );
    assert_eq!(cluster.apply_as_operator(PAUSE), Ok(Reply::Unchanged));
    assert_eq!(
        cluster.apply_as_operator(resume(None)),
        Ok(Reply::Plan { id, revision: 3 })
    );
}

#[test]
fn resume_keeps_direction_or_starts_rollback() {
    // Resumes a plan that was paused in the first direction, and returns its new status.
    let status_after_resume = |paused_direction, had_quorum_loss, direction| {
        let mut cluster = paused(paused_direction, had_quorum_loss);
        cluster
            .apply_as_operator(resume(direction))
            .map(|_| cluster.status())
    };
    let (forward, back) = (Direction::Forward, Direction::Back);
    assert_eq!(
        status_after_resume(forward, false, None),
        Ok(Status::InProgress)
    );
    assert_eq!(
        status_after_resume(forward, false, Some(back)),
        Ok(Status::RollingBack)
    );
    assert_eq!(
        status_after_resume(back, false, None),
        Ok(Status::RollingBack)
    );
    let refused = status_after_resume(back, false, Some(forward));
    assert!(matches!(refused, Err(Refusal::WrongStatus { .. })));
    // After a quorum loss, the operator must choose the direction.
    let needed = Refusal::DirectionNeeded { plan: PLAN };
    assert_eq!(status_after_resume(forward, true, None), Err(needed));
    assert_eq!(
        status_after_resume(forward, true, Some(forward)),
        Ok(Status::InProgress)
    );
    assert_eq!(
        status_after_resume(forward, true, Some(back)),
        Ok(Status::RollingBack)
    );
}

#[test]
fn resume_of_unpaused_plan_changes_nothing() {
    let mut cluster = rolling();
    assert_eq!(
        cluster.apply_as_operator(resume(None)),
        Ok(Reply::Unchanged)
    );
    assert!(is_wrong_status(
        cluster.apply_as_operator(resume(Some(Direction::Back)))
    ));
    cluster.apply_as_operator(CANCEL).unwrap();
    assert!(is_wrong_status(cluster.apply_as_operator(resume(None))));
}

#[test]
fn cancel_is_allowed_unless_rolling_back() {
    // A pending plan is cancelled immediately.
    let mut pending = TestCluster::with_nodes(3);
    let create = Command::CreatePlan(spec(Strategy::default()));
    pending.apply_as_operator(create).unwrap();
    pending.apply_as_operator(CANCEL).unwrap();
    assert_eq!(pending.status(), Status::Cancelled);
    assert_eq!(pending.apply_as_operator(CANCEL), Ok(Reply::Unchanged));
    // A running plan drops any scheduled rollback, and waits for the node in progress.
    let mut in_progress = rolling();
    in_progress.start_update(2);
    in_progress.plan().rollback_notice_until_run_ms = Some(9_000);
    in_progress.apply_as_operator(CANCEL).unwrap();
    assert_eq!(in_progress.status(), Status::InProgress);
    assert_eq!(in_progress.plan().rollback_notice_until_run_ms, None);
    assert_eq!(in_progress.apply_as_operator(CANCEL), Ok(Reply::Unchanged));
    in_progress.node(2).database = healthy(new_binary());
    in_progress.report_result(2, updated(), true).unwrap();
    assert_eq!(in_progress.status(), Status::Cancelled);
    // A paused plan can be cancelled unless it was rolling back.
    let mut paused_forward = paused(Direction::Forward, false);
    paused_forward.apply_as_operator(CANCEL).unwrap();
    assert_eq!(paused_forward.status(), Status::Cancelled);
    assert!(is_wrong_status(
        paused(Direction::Back, false).apply_as_operator(CANCEL)
    ));
    // A node that stays unhealthy must not keep a cancelled plan active.
    let mut unhealthy = rolling();
    unhealthy.plan().strategy.on_node_failure = OnNodeFailure::Pause;
    unhealthy.start_update(2);
    unhealthy
        .report(2, Report::Entered(Step::Draining))
        .unwrap();
    unhealthy.node(2).database.healthy = false;
    let failed = IntentResult::Failed {
        step: Step::Verifying,
        class: Class::HealthGateFailed,
        detail: "it answered 503".to_owned(),
    };
    unhealthy.report_result(2, failed, true).unwrap();
    assert!(matches!(unhealthy.status(), Status::Paused { .. }));
    unhealthy.state.head.clock.run_ms += 90_000;
    unhealthy.apply_as_operator(CANCEL).unwrap();
    assert_eq!(unhealthy.status(), Status::Cancelled);
    // The downtime must include a node that is still out of rotation.
    assert!(unhealthy.plan().cost.longest_out_of_rotation_ms >= 90_000);
    // A running rollback cannot be cancelled.
    let mut rolling_back = rolling();
    rolling_back.update(2);
    rolling_back.apply_as_operator(rollback(None)).unwrap();
    assert!(is_wrong_status(rolling_back.apply_as_operator(CANCEL)));
}

#[test]
fn rollback_of_active_plan_covers_all_nodes() {
    let mut cluster = rolling();
    cluster.update(2);
    assert!(is_wrong_status(
        cluster.fork().apply_as_operator(rollback(Some(&[2])))
    ));
    cluster.apply_as_operator(rollback(None)).unwrap();
    assert_eq!(
        (cluster.status(), cluster.rollback_scope()),
        (Status::RollingBack, Some(Scope::All))
    );
    assert_eq!(
        cluster.apply_as_operator(rollback(None)),
        Ok(Reply::Unchanged)
    );
    // A rollback of one node is widened to all nodes, even if it is paused.
    let mut single_node = cluster.fork();
    single_node.plan().rollback.as_mut().unwrap().scope = Scope::Nodes([name(2)].into());
    let mut paused_single_node = single_node.fork();
    single_node.apply_as_operator(rollback(None)).unwrap();
    assert_eq!(single_node.rollback_scope(), Some(Scope::All));
    paused_single_node.apply_as_operator(PAUSE).unwrap();
    paused_single_node
        .apply_as_operator(rollback(None))
        .unwrap();
    assert_eq!(paused_single_node.status(), Status::RollingBack);
    // A paused rollback that already covers all nodes must be resumed instead.
    cluster.apply_as_operator(PAUSE).unwrap();
    assert!(is_wrong_status(cluster.apply_as_operator(rollback(None))));
}

/// Returns a plan that ended with every node updated except `n1`, which an operator skipped.
fn ended() -> TestCluster {
    let mut cluster = TestCluster::rolling(
        3,
        Strategy {
            min_available: Some(1),
            ..Strategy::default()
        },
    );
    cluster.update(2);
    cluster.update(3);
    let (plan, node) = (PLAN, name(1));
    cluster
        .apply_as_operator(Command::SkipNode(SkipNode { plan, node }))
        .unwrap();
    assert_eq!(cluster.status(), Status::Failed);
    cluster
}

/// The result must not list the node as still on a release that it never installed.
#[test]
fn node_skipped_before_commit_point_needs_no_rollback() {
    let mut cluster = rolling();
    cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
    let (plan, node) = (PLAN, name(2));
    cluster
        .apply_as_operator(Command::SkipNode(SkipNode { plan, node }))
        .unwrap();
    cluster.apply_as_operator(rollback(None)).unwrap();
    assert_eq!(cluster.status(), Status::RolledBack);
}

#[test]
fn rollback_of_ended_plan_creates_new_plan() {
    let names = |cluster: &TestCluster, id: PlanId| -> Vec<NodeName> {
        cluster.state.plans[&id].nodes.keys().cloned().collect()
    };
    let mut cluster = ended();
    // The selection must contain a node that the plan updated.
    let empty = cluster.fork().apply_as_operator(rollback(Some(&[])));
    assert_eq!(empty, Err(Refusal::EmptyNodes));
    let unknown_node = cluster.fork().apply_as_operator(rollback(Some(&[2, 7])));
    assert!(matches!(unknown_node, Err(Refusal::NotInPlan { node, .. }) if node == name(7)));
    let nothing = Err(Refusal::NothingToRollBack { plan: PLAN });
    assert_eq!(
        cluster.fork().apply_as_operator(rollback(Some(&[1]))),
        nothing
    );
    let mut partial = cluster.fork();
    partial.apply_as_operator(rollback(Some(&[3]))).unwrap();
    assert_eq!(names(&partial, PlanId(2)), [name(3)]);
    // A node that no longer runs the release has nothing to roll back.
    cluster.node(3).database = healthy(old_binary());
    cluster.apply_as_operator(rollback(None)).unwrap();
    assert_eq!(names(&cluster, PlanId(2)), [name(2)]);
    let plan = cluster.state.plans[&PlanId(2)].clone();
    assert_eq!((plan.kind, plan.rolls_back), (Kind::Rollback, Some(PLAN)));
    assert_eq!(plan.strategy.on_quorum_loss, OnQuorumLoss::Pause);
    assert!(plan.strategy.allow_downgrade);
    assert_eq!(plan.strategy.deadlines.soak.0, 0);
    // A rollback plan cannot itself be rolled back.
    let nested_rollback = cluster.apply_as_operator(Command::RollBackPlan(RollBackPlan {
        plan: PlanId(2),
        nodes: None,
        data: Default::default(),
    }));
    assert!(is_wrong_status(nested_rollback));
}

#[test]
fn rollback_skips_node_that_already_ran_release() {
    let mut cluster = ended();
    cluster.progress(3).rollback_target = Some(new_binary());
    cluster.apply_as_operator(rollback(None)).unwrap();
    let names: BTreeSet<NodeName> = cluster.state.plans[&PlanId(2)]
        .nodes
        .keys()
        .cloned()
        .collect();
    assert_eq!(names, [name(2)].into());
}

#[test]
fn release_slot_requires_unreachable_or_powered_off_host() {
    let release = |host_is_off, reachable| {
        Command::ReleaseSlot(ReleaseSlot {
            node: name(2),
            host_is_off,
            is_reachable: reachable,
        })
    };
    let node = || name(2);
    let mut cluster = rolling();
    // The node must hold a slot, and its host must be unreachable.
    let without_slot = cluster.fork().apply_as_operator(release(true, false));
    assert_eq!(without_slot, Err(Refusal::NoSlot { node: node() }));
    cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
    let reachable = cluster.fork().apply_as_operator(release(true, true));
    assert_eq!(reachable, Err(Refusal::HostHeard { node: node() }));
    // Without a permit, the host cannot have acted, so it need not be powered off.
    let mut not_started = cluster.fork();
    not_started
        .apply_as_operator(release(false, false))
        .unwrap();
    assert!(!not_started.holds_slot(2));
    assert_eq!(
        not_started.node_status(2),
        "Staged",
        "no permit was accepted"
    );
    // With a permit, the operator must confirm that the host is off.
    cluster.permit(2, PermitKind::Drain).unwrap();
    let with_open_permit = cluster.fork().apply_as_operator(release(false, false));
    assert_eq!(with_open_permit, Err(Refusal::PermitOpen { node: node() }));
    let mut drained = cluster.fork();
    drained.apply_as_operator(release(true, false)).unwrap();
    assert_eq!(
        drained.node_status(2),
        "Staged",
        "the binary was not swapped"
    );
    cluster.permit(2, PermitKind::Restart).unwrap();
    // The node's generation must advance past the old grant's.
    let granted_generation = cluster.generation(2);
    cluster.apply_as_operator(release(true, false)).unwrap();
    assert!(!cluster.holds_slot(2) && cluster.generation(2) > granted_generation);
    assert_eq!(
        cluster.node_status(2),
        "Granted",
        "past the commit point, the node may run either binary"
    );
    // A skipped node stays skipped.
    let (plan, reason) = (PLAN, String::new());
    let mut skipped = rolling();
    skipped.apply_as_leader(skipped.grant(2, Purpose::Update, &[]));
    skipped
        .apply_as_operator(Command::SkipNode(SkipNode { plan, node: node() }))
        .unwrap();
    skipped.apply_as_operator(release(false, false)).unwrap();
    assert_eq!(
        (skipped.node_status(2), reason),
        ("Skipped".to_owned(), String::new())
    );
}

/// The node holds a slot from an earlier plan, and its download had the wrong digest. A retry must
/// stage the release again before the next grant.
#[test]
fn retry_stages_again_despite_held_slot() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    cluster.apply_as_operator(PAUSE).unwrap();
    let slot = Slot {
        plan: PLAN,
        was_healthy: true,
        initial_digest: None,
        since_run_ms: 0,
    };
    cluster.node(2).slot = Some(slot);
    let progress = cluster.progress(2);
    progress.rollback_target = Some(old_binary());
    progress.status = progress::Status::Failed {
        class: Class::StagingFailed,
        detail: "wrong digest".to_owned(),
    };
    let (plan, node) = (PLAN, name(2));
    cluster
        .apply_as_operator(Command::RetryNode(RetryNode { plan, node }))
        .unwrap();
    let intent = cluster.node(2).intent.clone().unwrap();
    assert!(matches!(intent.goal, Goal::Stage { .. }), "{intent:?}");
    assert_eq!(cluster.node_status(2), "Pending");
}

#[test]
fn staging_continues_after_an_inherited_slot_is_released() {
    let mut earlier = rolling();
    earlier.start_update(2);
    let mut cluster = TestCluster::staging(3, Strategy::default());
    cluster.node(2).slot.clone_from(&earlier.node(2).slot);
    let release = ReleaseSlot {
        node: name(2),
        host_is_off: false,
        is_reachable: false,
    };
    cluster.apply_as_operator(release.into()).unwrap();
    assert!(!cluster.holds_slot(2));
    assert!(cluster.node(2).intent.is_some());
}
