//! Tests operator commands on plans and slots: edit, pause, resume, cancel, roll back, skip, retry
//! and release. Covers the statuses in which each is allowed, and that repeating one is a no-op.

use std::collections::BTreeSet;

use crate::base::duration::Millis;
use crate::base::failure::Class;
use crate::base::ids::{NodeName, PlanId};
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::node::Slot;
use crate::fleet::observation::{Answer, Report};
use crate::plans::deadlines::Deadlines;
use crate::plans::plan::{Direction, Scope, Status};
use crate::plans::progress::{self, Step};
use crate::plans::spec::Kind;
use crate::plans::strategy::{OnNodeFailure, OnQuorumLoss, Strategy};
use crate::state_machine::commands::{
    CancelPlan, Command, EditPlan, PausePlan, Purpose, ReleaseSlot, ResumePlan, RetryNode,
    RollBackPlan, SkipNode,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{Log, PLAN, healthy, name, new, old, spec, updated};

const CANCEL: Command = Command::CancelPlan(CancelPlan { plan: PLAN });
const PAUSE: Command = Command::PausePlan(PausePlan { plan: PLAN });

fn rolling() -> Log {
    Log::rolling(3, Strategy::default())
}

fn paused(of: Direction, quorum_lost: bool) -> Log {
    let mut log = rolling();
    log.update(2);
    if of == Direction::Back {
        log.order(rollback(None)).unwrap();
    }
    log.plan().status = Status::Paused { of, quorum_lost };
    log
}

#[test]
fn other_times_reach_the_node_in_hand_and_no_plan_that_has_ended() {
    let mut log = rolling();
    log.lead(log.grant(2, Purpose::Update, &[]));
    let deadlines = Deadlines {
        verify: Millis::seconds(600),
        ..Deadlines::default()
    };
    let edit = Command::EditPlan(EditPlan {
        plan: PLAN,
        deadlines: deadlines.clone(),
        source: None,
        revision: None,
    });
    let revision = log.plan().revision + 1;
    assert_eq!(
        log.order(edit.clone()),
        Ok(Reply::Plan { id: PLAN, revision })
    );
    assert_eq!(log.order(edit.clone()), Ok(Reply::Unchanged));
    let intent = log.state.nodes[&name(2)].intent.clone().unwrap();
    assert_eq!(intent.deadlines, deadlines);
    log.plan().status = Status::Completed;
    assert!(matches!(log.order(edit), Err(Refusal::WrongStatus { .. })));
}

fn rollback(nodes: Option<&[u64]>) -> Command {
    let named = |numbers: &[u64]| numbers.iter().map(|number| name(*number)).collect();
    Command::RollBackPlan(RollBackPlan {
        plan: PLAN,
        nodes: nodes.map(named),
        data: Default::default(),
    })
}

fn resume(direction: Option<Direction>) -> Command {
    Command::ResumePlan(ResumePlan {
        plan: PLAN,
        direction,
    })
}

fn is_wrong(result: Result<Reply, Refusal>) -> bool {
    matches!(result, Err(Refusal::WrongStatus { .. }))
}

#[test]
fn what_an_operator_changed_has_the_next_revision() {
    let mut log = rolling();
    let id = PLAN;
    assert_eq!(log.order(PAUSE), Ok(Reply::Plan { id, revision: 2 }));
    assert_eq!(log.order(PAUSE), Ok(Reply::Unchanged));
    assert_eq!(log.order(resume(None)), Ok(Reply::Plan { id, revision: 3 }));
}

#[test]
fn a_paused_plan_goes_on_where_it_was_going_or_turns_and_never_forward_again() {
    let to = |of, lost, direction| {
        let mut log = paused(of, lost);
        log.order(resume(direction)).map(|_| log.status())
    };
    let (forward, back) = (Direction::Forward, Direction::Back);
    assert_eq!(to(forward, false, None), Ok(Status::InProgress));
    assert_eq!(to(forward, false, Some(back)), Ok(Status::RollingBack));
    assert_eq!(to(back, false, None), Ok(Status::RollingBack));
    let refused = to(back, false, Some(forward));
    assert!(matches!(refused, Err(Refusal::WrongStatus { .. })));
    let needed = Refusal::DirectionNeeded { plan: PLAN };
    assert_eq!(to(forward, true, None), Err(needed));
    assert_eq!(to(forward, true, Some(forward)), Ok(Status::InProgress));
    assert_eq!(to(forward, true, Some(back)), Ok(Status::RollingBack));
}

#[test]
fn a_plan_that_is_not_paused_is_resumed_without_effect_or_refused() {
    let mut log = rolling();
    assert_eq!(log.order(resume(None)), Ok(Reply::Unchanged));
    assert!(is_wrong(log.order(resume(Some(Direction::Back)))));
    log.order(CANCEL).unwrap();
    assert!(is_wrong(log.order(resume(None))));
}

#[test]
fn a_plan_is_cancelled_from_wherever_it_does_not_go_back() {
    let mut pending = Log::of(3);
    let create = Command::CreatePlan(spec(Strategy::default()));
    pending.order(create).unwrap();
    pending.order(CANCEL).unwrap();
    assert_eq!(pending.status(), Status::Cancelled);
    assert_eq!(pending.order(CANCEL), Ok(Reply::Unchanged));
    let mut in_hand = rolling();
    in_hand.works(2);
    in_hand.plan().notice_until_run_ms = Some(9_000);
    in_hand.order(CANCEL).unwrap();
    assert_eq!(in_hand.status(), Status::InProgress);
    assert_eq!(in_hand.plan().notice_until_run_ms, None);
    assert_eq!(in_hand.order(CANCEL), Ok(Reply::Unchanged));
    in_hand.node(2).database = healthy(new());
    in_hand.answer(2, updated(), true).unwrap();
    assert_eq!(in_hand.status(), Status::Cancelled);
    let mut paused_forward = paused(Direction::Forward, false);
    paused_forward.order(CANCEL).unwrap();
    assert_eq!(paused_forward.status(), Status::Cancelled);
    assert!(is_wrong(paused(Direction::Back, false).order(CANCEL)));
    // A node that stays unhealthy must not keep a cancelled plan active.
    let mut ill = rolling();
    ill.plan().strategy.on_node_failure = OnNodeFailure::Pause;
    ill.works(2);
    ill.report(2, Report::Entered(Step::Draining)).unwrap();
    ill.node(2).database.healthy = false;
    let failed = Answer::Failed {
        step: Step::Verifying,
        class: Class::HealthGateFailed,
        detail: "it answered 503".to_owned(),
    };
    ill.answer(2, failed, true).unwrap();
    assert!(matches!(ill.status(), Status::Paused { .. }));
    ill.state.head.clock.run_ms += 90_000;
    ill.order(CANCEL).unwrap();
    assert_eq!(ill.status(), Status::Cancelled);
    // The downtime must include a node that is still out of rotation.
    assert!(ill.plan().cost.away_longest_ms >= 90_000);
    let mut back = rolling();
    back.update(2);
    back.order(rollback(None)).unwrap();
    assert!(is_wrong(back.order(CANCEL)));
}

#[test]
fn a_live_plan_turns_as_a_whole_and_once() {
    let mut log = rolling();
    log.update(2);
    assert!(is_wrong(log.again().order(rollback(Some(&[2])))));
    log.order(rollback(None)).unwrap();
    assert_eq!(
        (log.status(), log.scope()),
        (Status::RollingBack, Some(Scope::All))
    );
    assert_eq!(log.order(rollback(None)), Ok(Reply::Unchanged));
    let mut one = log.again();
    one.plan().turn.as_mut().unwrap().scope = Scope::Nodes([name(2)].into());
    let mut stopped = one.again();
    one.order(rollback(None)).unwrap();
    assert_eq!(one.scope(), Some(Scope::All));
    stopped.order(PAUSE).unwrap();
    stopped.order(rollback(None)).unwrap();
    assert_eq!(stopped.status(), Status::RollingBack);
    log.order(PAUSE).unwrap();
    assert!(is_wrong(log.order(rollback(None))));
}

/// Returns a plan that ended with every node updated except `n1`, which an operator skipped.
fn ended() -> Log {
    let mut log = Log::rolling(
        3,
        Strategy {
            min_available: Some(1),
            ..Strategy::default()
        },
    );
    log.update(2);
    log.update(3);
    let (plan, node) = (PLAN, name(1));
    log.order(Command::SkipNode(SkipNode { plan, node }))
        .unwrap();
    assert_eq!(log.status(), Status::Failed);
    log
}

/// The result must not list the node as still on a release that it never installed.
#[test]
fn a_node_skipped_before_its_boundary_has_nothing_to_go_back_from() {
    let mut log = rolling();
    log.lead(log.grant(2, Purpose::Update, &[]));
    let (plan, node) = (PLAN, name(2));
    log.order(Command::SkipNode(SkipNode { plan, node }))
        .unwrap();
    log.order(rollback(None)).unwrap();
    assert_eq!(log.status(), Status::RolledBack);
}

#[test]
fn a_plan_that_ended_is_taken_back_by_one_of_its_own() {
    let names = |log: &Log, id: PlanId| -> Vec<NodeName> {
        log.state.plans[&id].nodes.keys().cloned().collect()
    };
    let mut log = ended();
    let empty = log.again().order(rollback(Some(&[])));
    assert_eq!(empty, Err(Refusal::EmptyNodes));
    let other = log.again().order(rollback(Some(&[2, 7])));
    assert!(matches!(other, Err(Refusal::NotInPlan { node, .. }) if node == name(7)));
    let nothing = Err(Refusal::NothingToRollBack { plan: PLAN });
    assert_eq!(log.again().order(rollback(Some(&[1]))), nothing);
    let mut part = log.again();
    part.order(rollback(Some(&[3]))).unwrap();
    assert_eq!(names(&part, PlanId(2)), [name(3)]);
    // A node that no longer runs the release has nothing to roll back.
    log.node(3).database = healthy(old());
    log.order(rollback(None)).unwrap();
    assert_eq!(names(&log, PlanId(2)), [name(2)]);
    let plan = log.state.plans[&PlanId(2)].clone();
    assert_eq!((plan.kind, plan.takes_back), (Kind::Rollback, Some(PLAN)));
    assert_eq!(plan.strategy.on_quorum_loss, OnQuorumLoss::Pause);
    assert!(plan.strategy.allow_downgrade);
    assert_eq!(plan.strategy.deadlines.soak.0, 0);
    let of_rollback = log.order(Command::RollBackPlan(RollBackPlan {
        plan: PlanId(2),
        nodes: None,
        data: Default::default(),
    }));
    assert!(is_wrong(of_rollback));
}

#[test]
fn a_node_that_ran_the_release_before_the_plan_is_not_taken_back() {
    let mut log = ended();
    log.progress(3).rollback_target = Some(new());
    log.order(rollback(None)).unwrap();
    let names: BTreeSet<NodeName> = log.state.plans[&PlanId(2)].nodes.keys().cloned().collect();
    assert_eq!(names, [name(2)].into());
}

#[test]
fn a_slot_is_released_of_a_host_that_is_not_heard_and_off_where_it_began() {
    let release = |host_is_off, heard| {
        Command::ReleaseSlot(ReleaseSlot {
            node: name(2),
            host_is_off,
            heard,
        })
    };
    let node = || name(2);
    let mut log = rolling();
    let none = log.again().order(release(true, false));
    assert_eq!(none, Err(Refusal::NoSlot { node: node() }));
    log.lead(log.grant(2, Purpose::Update, &[]));
    let heard = log.again().order(release(true, true));
    assert_eq!(heard, Err(Refusal::HostHeard { node: node() }));
    let mut unbegun = log.again();
    unbegun.order(release(false, false)).unwrap();
    assert!(!unbegun.holds_slot(2));
    assert_eq!(unbegun.stands(2), "Staged", "no permit was accepted");
    log.permit(2, PermitKind::Drain).unwrap();
    let open = log.again().order(release(false, false));
    assert_eq!(open, Err(Refusal::PermitOpen { node: node() }));
    let mut drained = log.again();
    drained.order(release(true, false)).unwrap();
    assert_eq!(drained.stands(2), "Staged", "the binary was not swapped");
    log.permit(2, PermitKind::Restart).unwrap();
    let given = log.generation(2);
    log.order(release(true, false)).unwrap();
    assert!(!log.holds_slot(2) && log.generation(2) > given);
    assert_eq!(
        log.stands(2),
        "Granted",
        "past the commit point, the node may run either binary"
    );
    let (plan, reason) = (PLAN, String::new());
    let mut skipped = rolling();
    skipped.lead(skipped.grant(2, Purpose::Update, &[]));
    skipped
        .order(Command::SkipNode(SkipNode { plan, node: node() }))
        .unwrap();
    skipped.order(release(false, false)).unwrap();
    assert_eq!(
        (skipped.stands(2), reason),
        ("Skipped".to_owned(), String::new())
    );
}

/// The node holds a slot from an earlier plan, and its download had the wrong digest. A retry must
/// stage again before the next grant (simulation seed 7051569).
#[test]
fn what_did_not_arrive_is_fetched_again_though_the_node_holds_a_slot() {
    let mut log = Log::staging(3, Strategy::default());
    log.order(PAUSE).unwrap();
    let slot = Slot {
        plan: PLAN,
        was_healthy: true,
        ran: None,
        since_run_ms: 0,
    };
    log.node(2).slot = Some(slot);
    let progress = log.progress(2);
    progress.rollback_target = Some(old());
    progress.status = progress::Status::Failed {
        class: Class::StagingFailed,
        detail: "wrong digest".to_owned(),
    };
    let (plan, node) = (PLAN, name(2));
    log.order(Command::RetryNode(RetryNode { plan, node }))
        .unwrap();
    let intent = log.node(2).intent.clone().unwrap();
    assert!(matches!(intent.goal, Goal::Stage { .. }), "{intent:?}");
    assert_eq!(log.stands(2), "Pending");
}
