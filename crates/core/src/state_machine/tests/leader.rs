//! Tests the leader's findings (failed or unreachable nodes, quorum loss, failed leadership
//! transfers), the deadlines measured in run time, and their effect on a plan.
//!
//! Run time (`run_ms`) is the replicated clock that nearly stops without a quorum. A grant lets a
//! plan disrupt a node and gives it a slot, one unit of `max_unavailable`. A permit is the host's
//! lease for a drain or restart. A handoff is a leadership transfer, and the notice is the delay
//! before a rollback after a quorum loss.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan (a rolling update) whose release every node has downloaded.

use crate::base::failure::Class;
use crate::base::ids::MemberId;
use crate::base::limits::HANDOFF_TRIES_MAX;
use crate::fleet::observation::{Database, IntentResult};
use crate::journal::fact::Fact;
use crate::plans::plan::{Direction, Scope, Status};
use crate::plans::progress;
use crate::plans::progress::Step;
use crate::plans::strategy::{
    OnHandoffFailure, OnNodeFailure, OnQuorumLoss, OnUnreachable, Strategy,
};
use crate::state_machine::commands::{
    CancelPlan, Command, FailNode, HandleUnreachable, PausePlan, Purpose, RecordHandoffFailure,
    RecordQuorumLoss, ResumePlan, RollBackPlan, SkipNode, Tick,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{
    PLAN, TestCluster, healthy, name, new_binary, old_binary, updated,
};

const TICK: Command = Command::Tick(Tick { previous_ms: 1 });

fn rolling(strategy: Strategy) -> TestCluster {
    TestCluster::rolling(3, strategy)
}

/// Builds the leader's decision that this node has failed its health check.
fn fail(log: &TestCluster, number: u64) -> Command {
    Command::FailNode(FailNode {
        plan: PLAN,
        node: name(number),
        expected_generation: log.generation(number),
        class: Class::HealthGateFailed,
        detail: "it stayed unhealthy".to_owned(),
        last_progress_run_ms: None,
    })
}

/// The leader timed out the wait for a restart permit, but the permit committed before that
/// decision did. The decision carries the time of the node's last progress, and is stale if that
/// time no longer matches.
#[test]
fn failure_decision_is_stale_after_node_progresses() {
    let mut log = rolling(Strategy::default());
    log.apply_as_leader(log.grant(2, Purpose::Update, &[]));
    let seen = log.progress(2).since_run_ms;
    let mut late = fail(&log, 2);
    for (moved_ms, stale) in [(1, true), (0, false)] {
        if let Command::FailNode(FailNode {
            last_progress_run_ms: seen_run_ms,
            ..
        }) = &mut late
        {
            *seen_run_ms = Some(seen + moved_ms);
        }
        assert_eq!(log.is_stale(late.clone()), stale);
    }
}

fn handle_unreachable(log: &TestCluster, number: u64) -> Command {
    Command::HandleUnreachable(HandleUnreachable {
        plan: PLAN,
        node: name(number),
        expected_generation: log.generation(number),
    })
}

fn lose_quorum() -> Command {
    let lost = vec![name(2), name(3)];
    Command::RecordQuorumLoss(RecordQuorumLoss {
        plan: PLAN,
        down_nodes: lost,
    })
}

fn roll_back(log: &mut TestCluster) {
    let (plan, nodes) = (PLAN, None);
    log.apply_as_operator(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }))
    .unwrap();
}

fn on_failure(on_node_failure: OnNodeFailure) -> Strategy {
    Strategy {
        on_node_failure,
        ..Strategy::default()
    }
}

#[test]
fn findings_require_leader_current_generation_and_active_plan() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    let not_leader = Some(Refusal::NotTheLeader);
    assert_eq!(log.rejection(2, fail(&log, 2)), not_leader);
    assert_eq!(log.rejection(2, handle_unreachable(&log, 3)), not_leader);
    assert_eq!(log.rejection(2, lose_quorum()), not_leader);
    // A finding is stale if the node's generation (the version of its desired state) has changed.
    let (for_two, for_three) = (fail(&log, 2), handle_unreachable(&log, 3));
    let mut newer = log.fork();
    for number in [2, 3] {
        newer.node(number).generation = newer.generation(number).next();
    }
    assert!(newer.is_stale(for_two.clone()) && newer.is_stale(for_three.clone()));
    // It is also stale if the plan has ended.
    let mut cancelled = log.fork();
    cancelled
        .apply_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    for command in [for_two, for_three, lose_quorum()] {
        assert!(cancelled.is_stale(command.clone()), "{command:?}");
    }
    assert!(log.is_stale(fail(&log, 3)), "the node has no grant yet");
    assert!(
        log.is_stale(handle_unreachable(&log, 2)),
        "the node is already updated"
    );
}

#[test]
fn unreachable_node_pauses_plan_or_is_skipped() {
    let mut log = rolling(Strategy::default());
    log.apply_as_leader(handle_unreachable(&log, 2));
    assert!(matches!(
        log.status(),
        Status::Paused {
            quorum_lost: false,
            ..
        }
    ));
    assert!(log.is_stale(handle_unreachable(&log, 2)));
    let on_unreachable = OnUnreachable::Skip;
    let mut log = rolling(Strategy {
        on_unreachable,
        ..Strategy::default()
    });
    log.apply_as_leader(handle_unreachable(&log, 2));
    assert_eq!(
        (log.node_status(2).as_str(), log.status()),
        ("Skipped", Status::InProgress)
    );
}

#[test]
fn quorum_loss_gives_notice_once_or_pauses() {
    let mut log = rolling(Strategy::default());
    // By default, the first quorum loss starts the notice.
    log.apply_as_leader(lose_quorum());
    let until = log.plan().rollback_notice_until_run_ms;
    assert_eq!(until, Some(log.plan().strategy.rollback_notice.0));
    assert!(matches!(log.facts[..], [Fact::QuorumLost { .. }]));
    assert!(log.is_stale(lose_quorum()));
    log.apply_as_leader(Command::Tick(Tick {
        previous_ms: 60_000,
    }));
    assert!(
        log.facts.is_empty(),
        "the same quorum loss should not be recorded twice"
    );
    // With `OnQuorumLoss::Pause`, the plan pauses instead.
    let on_quorum_loss = OnQuorumLoss::Pause;
    let mut log = rolling(Strategy {
        on_quorum_loss,
        ..Strategy::default()
    });
    log.apply_as_leader(lose_quorum());
    assert!(matches!(
        log.status(),
        Status::Paused {
            quorum_lost: true,
            ..
        }
    ));
    // A plan that is already paused records the loss.
    let mut log = rolling(Strategy::default());
    log.apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    log.apply_as_leader(lose_quorum());
    assert!(matches!(
        log.status(),
        Status::Paused {
            quorum_lost: true,
            ..
        }
    ));
    assert!(matches!(log.facts[..], [Fact::QuorumLost { .. }]));
    // A rollback continues.
    let mut log = rolling(Strategy::default());
    log.update(2);
    roll_back(&mut log);
    log.apply_as_leader(lose_quorum());
    assert_eq!((log.status(), log.facts.len()), (Status::RollingBack, 0));
}

/// Returns a copy of the cluster after a tick at run time `after_ms`.
fn ticked(log: &TestCluster, after_ms: u64) -> TestCluster {
    let mut log = log.fork();
    log.state.head.clock.run_ms = after_ms;
    log.apply_as_leader(TICK);
    log
}

#[test]
fn progress_deadline_pauses_plan() {
    let mut log = rolling(Strategy::default());
    log.apply_as_leader(log.grant(2, Purpose::Update, &[]));
    let deadline = log.plan().strategy.progress_deadline.0;
    assert_eq!(ticked(&log, deadline).status(), Status::InProgress);
    let paused = ticked(&log, deadline + 1).status();
    assert!(matches!(
        paused,
        Status::Paused {
            direction: Direction::Forward,
            ..
        }
    ));
}

/// If skipped nodes flap, another node can be granted and return its grant indefinitely. Only
/// getting further than before counts as progress.
#[test]
fn repeated_grant_and_return_is_not_progress() {
    let mut log = rolling(Strategy::default());
    let deadline = log.plan().strategy.progress_deadline.0;
    for run_ms in [10, 20, deadline] {
        log.state.head.clock.run_ms = run_ms;
        log.apply_as_leader(log.grant(2, Purpose::Update, &[]));
        let reason = "a safety check failed".to_owned();
        let back = IntentResult::GrantReturned { reason };
        log.report_result(2, back, false).unwrap();
    }
    // The deadline counts from the first grant, at 10 ms.
    assert_eq!(ticked(&log, 10 + deadline).status(), Status::InProgress);
    let paused = ticked(&log, 11 + deadline).status();
    assert!(matches!(paused, Status::Paused { .. }), "{paused:?}");
    // Real progress resets the deadline.
    log.update(2);
    assert_eq!(ticked(&log, 11 + deadline).status(), Status::InProgress);
}

#[test]
fn cancel_waits_for_host_until_rollback_deadline() {
    let mut log = rolling(Strategy::default());
    log.start_update(2);
    log.apply_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    let deadline = log.plan().strategy.rollback_deadline.0;
    assert_eq!(ticked(&log, deadline).status(), Status::InProgress);
    assert_eq!(ticked(&log, deadline + 1).status(), Status::Cancelled);
}

#[test]
fn overdue_rollback_fails_and_names_remaining_nodes() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    log.update(3);
    roll_back(&mut log);
    log.progress(3).status = progress::Status::RolledBack;
    let deadline = log.plan().strategy.rollback_deadline.0;
    assert_eq!(ticked(&log, deadline).status(), Status::RollingBack);
    let mut late = ticked(&log, deadline + 1);
    assert_eq!(late.status(), Status::Failed);
    let detail = late.plan().detail.clone().unwrap();
    assert!(detail.ends_with("not rolled back: n2"), "{detail}");
}

#[test]
fn handoff_fails_after_retries_or_without_candidate() {
    let failed = |target| {
        Command::RecordHandoffFailure(RecordHandoffFailure {
            target,
            reason: "it did not answer".to_owned(),
        })
    };
    let mut log = rolling(Strategy::default());
    assert_eq!(log.rejection(2, failed(None)), Some(Refusal::NotTheLeader));
    for tries in 1..=HANDOFF_TRIES_MAX {
        log.apply_as_leader(failed(Some(MemberId(2))));
        let term = &log.state.head.term;
        assert_eq!(term.handoff_failed, tries == HANDOFF_TRIES_MAX);
    }
    assert_eq!(log.status(), Status::InProgress);
    let on_handoff_failure = OnHandoffFailure::Pause;
    let mut log = rolling(Strategy {
        on_handoff_failure,
        ..Strategy::default()
    });
    log.apply_as_leader(failed(None));
    assert!(log.state.head.term.handoff_failed);
    assert!(matches!(log.status(), Status::Paused { .. }));
}

#[test]
fn node_failure_follows_strategy() {
    let after = |strategy| {
        let mut log = rolling(on_failure(strategy));
        log.update(2);
        log.apply_as_leader(fail(&log, 2));
        (log.status(), log.rollback_scope())
    };
    let only = Scope::Nodes([name(2)].into());
    let back = Status::RollingBack;
    assert_eq!(
        after(OnNodeFailure::RollbackNode),
        (back.clone(), Some(only))
    );
    assert_eq!(after(OnNodeFailure::RollbackAll), (back, Some(Scope::All)));
    let (paused, scope) = after(OnNodeFailure::Pause);
    assert!(matches!(
        paused,
        Status::Paused {
            direction: Direction::Forward,
            ..
        }
    ));
    assert_eq!(scope, None);
}

#[test]
fn failure_ends_unstarted_plan_and_waits_if_paused() {
    let mut log = TestCluster::staging(3, Strategy::default());
    log.apply_as_leader(fail(&log, 2));
    assert_eq!((log.status(), log.rollback_scope()), (Status::Failed, None));
    // A granted node may already have started its update.
    let mut granted = rolling(Strategy::default());
    granted.apply_as_leader(granted.grant(2, Purpose::Update, &[]));
    granted.apply_as_leader(fail(&granted, 2));
    assert_eq!(granted.status(), Status::RollingBack);
    // A paused plan starts its rollback only when it is resumed.
    let mut paused = rolling(Strategy::default());
    paused.update(2);
    paused
        .apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    paused.apply_as_leader(fail(&paused, 2));
    assert!(matches!(paused.status(), Status::Paused { .. }));
    paused
        .apply_as_operator(Command::ResumePlan(ResumePlan {
            plan: PLAN,
            direction: None,
        }))
        .unwrap();
    assert_eq!(paused.status(), Status::RollingBack);
}

#[test]
fn untouched_healthy_node_counts_as_rolled_back() {
    let failed = IntentResult::Failed {
        step: Step::Draining,
        class: Class::DrainFailed,
        detail: "it does not drain".to_owned(),
    };
    // Fails `n2` while it drains, and returns the statuses of the node and the plan.
    let after = |database: Database, permitted: bool| {
        let mut log = rolling(Strategy::default());
        log.update(3);
        log.apply_as_leader(log.grant(2, Purpose::Update, &[]));
        if permitted {
            log.permit(2, crate::fleet::intent::PermitKind::Drain)
                .unwrap();
        }
        log.node(2).database = database;
        log.report_result(2, failed.clone(), permitted).unwrap();
        (log.node_status(2), log.status())
    };
    // The plan ends with another node on the new release.
    let back = ("RolledBack".to_owned(), Status::Failed);
    let old = healthy(old_binary());
    let waits = |ended: (String, Status)| ended.1 == Status::RollingBack;
    assert_eq!(after(old.clone(), true), back);
    assert_eq!(after(old.clone(), false), back);
    // A real rollback is needed if the new binary is installed or running, or the node is
    // unhealthy.
    let installed = Some(new_binary().digest);
    assert!(waits(after(
        Database {
            installed,
            ..old.clone()
        },
        true
    )));
    assert!(waits(after(healthy(new_binary()), true)));
    assert!(waits(after(
        Database {
            healthy: false,
            ..old
        },
        false
    )));
}

#[test]
fn plan_ends_when_no_node_is_in_progress() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    log.update(3);
    // The last node is updated but still drained, so the plan waits for it.
    log.state.head.term.handoff_failed = true;
    log.start_update(1);
    log.node(1).database = Database {
        drained: true,
        ..healthy(new_binary())
    };
    log.report_result(1, updated(), true).unwrap();
    assert_eq!(
        (log.node_status(1).as_str(), log.status()),
        ("Updated", Status::InProgress)
    );
    log.node(1).database.drained = false;
    log.report_result(1, updated(), true).unwrap();
    assert_eq!(log.status(), Status::Completed);
    // The plan does not wait for a skipped node, although it still holds its slot.
    let mut skipped = rolling(Strategy::default());
    skipped.update(2);
    skipped.update(3);
    skipped.state.head.term.handoff_failed = true;
    skipped.start_update(1);
    let (plan, node) = (PLAN, name(1));
    skipped
        .apply_as_operator(Command::SkipNode(SkipNode { plan, node }))
        .unwrap();
    assert_eq!(
        (skipped.holds_slot(1), skipped.status()),
        (true, Status::Failed)
    );
    assert!(
        skipped.node(1).intent.is_some(),
        "the host should keep its desired state"
    );
}

#[test]
fn hosts_stop_staging_when_plan_ends() {
    let mut log = TestCluster::staging(3, Strategy::default());
    log.report_result(3, IntentResult::Staged, false).unwrap();
    log.apply_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    assert_eq!(log.status(), Status::Cancelled);
    assert_eq!(log.node(2).intent, None);
    assert!(
        log.node(3).intent.is_some(),
        "a host that finished staging should keep its desired state"
    );
}
