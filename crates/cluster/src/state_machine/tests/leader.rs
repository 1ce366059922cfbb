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
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::HANDOFF_TRIES_MAX;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::{Database, IntentResult};
use aegis_updates_model::plans::plan::{Direction, Scope, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::{
    OnHandoffFailure, OnNodeFailure, OnQuorumLoss, OnUnreachable, Strategy,
};

use crate::journal::fact::Fact;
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
fn fail(cluster: &TestCluster, number: u64) -> Command {
    Command::FailNode(FailNode {
        plan: PLAN,
        node: name(number),
        expected_generation: cluster.generation(number),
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
    let mut cluster = rolling(Strategy::default());
    cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
    let progress_run_ms = cluster.progress(2).since_run_ms;
    let mut decision = fail(&cluster, 2);
    for (offset_ms, stale) in [(1, true), (0, false)] {
        if let Command::FailNode(FailNode {
            last_progress_run_ms: decision_run_ms,
            ..
        }) = &mut decision
        {
            *decision_run_ms = Some(progress_run_ms + offset_ms);
        }
        assert_eq!(cluster.is_stale(decision.clone()), stale);
    }
}

fn handle_unreachable(cluster: &TestCluster, number: u64) -> Command {
    Command::HandleUnreachable(HandleUnreachable {
        plan: PLAN,
        node: name(number),
        expected_generation: cluster.generation(number),
    })
}

fn lose_quorum() -> Command {
    let lost = vec![name(2), name(3)];
    Command::RecordQuorumLoss(RecordQuorumLoss {
        plan: PLAN,
        down_nodes: lost,
    })
}

fn roll_back(cluster: &mut TestCluster) {
    let (plan, nodes) = (PLAN, None);
    cluster
        .apply_as_operator(Command::RollBackPlan(RollBackPlan {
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
    let mut cluster = rolling(Strategy::default());
    cluster.update(2);
    let not_leader = Some(Refusal::NotTheLeader);
    assert_eq!(cluster.rejection(2, fail(&cluster, 2)), not_leader);
    assert_eq!(
        cluster.rejection(2, handle_unreachable(&cluster, 3)),
        not_leader
    );
    assert_eq!(cluster.rejection(2, lose_quorum()), not_leader);
    // A finding is stale if the node's generation has changed.
    let (fail_n2, unreachable_n3) = (fail(&cluster, 2), handle_unreachable(&cluster, 3));
    let mut newer = cluster.fork();
    for number in [2, 3] {
        newer.node(number).generation = newer.generation(number).next();
    }
    assert!(newer.is_stale(fail_n2.clone()) && newer.is_stale(unreachable_n3.clone()));
    // It is also stale if the plan has ended.
    let mut cancelled = cluster.fork();
    cancelled
        .apply_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    for command in [fail_n2, unreachable_n3, lose_quorum()] {
        assert!(cancelled.is_stale(command.clone()), "{command:?}");
    }
    assert!(
        cluster.is_stale(fail(&cluster, 3)),
        "the node has no grant yet"
    );
    assert!(
        cluster.is_stale(handle_unreachable(&cluster, 2)),
        "the node is already updated"
    );
}

#[test]
fn unreachable_node_pauses_plan_or_is_skipped() {
    let mut cluster = rolling(Strategy::default());
    cluster.apply_as_leader(handle_unreachable(&cluster, 2));
    assert!(matches!(
        cluster.status(),
        Status::Paused {
            quorum_lost: false,
            ..
        }
    ));
    assert!(cluster.is_stale(handle_unreachable(&cluster, 2)));
    let on_unreachable = OnUnreachable::Skip;
    let mut cluster = rolling(Strategy {
        on_unreachable,
        ..Strategy::default()
    });
    cluster.apply_as_leader(handle_unreachable(&cluster, 2));
    assert_eq!(
        (cluster.node_status(2).as_str(), cluster.status()),
        ("Skipped", Status::InProgress)
    );
}

#[test]
fn quorum_loss_gives_notice_once_or_pauses() {
    let mut cluster = rolling(Strategy::default());
    // By default, the first quorum loss starts the notice.
    cluster.apply_as_leader(lose_quorum());
    let until = cluster.plan().rollback_notice_until_run_ms;
    assert_eq!(until, Some(cluster.plan().strategy.rollback_notice.0));
    assert!(matches!(cluster.facts[..], [Fact::QuorumLost { .. }]));
    assert!(cluster.is_stale(lose_quorum()));
    cluster.apply_as_leader(Command::Tick(Tick {
        previous_ms: 60_000,
    }));
    assert!(
        cluster.facts.is_empty(),
        "the same quorum loss should not be recorded twice"
    );
    // With `OnQuorumLoss::Pause`, the plan pauses instead.
    let on_quorum_loss = OnQuorumLoss::Pause;
    let mut cluster = rolling(Strategy {
        on_quorum_loss,
        ..Strategy::default()
    });
    cluster.apply_as_leader(lose_quorum());
    assert!(matches!(
        cluster.status(),
        Status::Paused {
            quorum_lost: true,
            ..
        }
    ));
    // A plan that is already paused records the loss.
    let mut cluster = rolling(Strategy::default());
    cluster
        .apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    cluster.apply_as_leader(lose_quorum());
    assert!(matches!(
        cluster.status(),
        Status::Paused {
            quorum_lost: true,
            ..
        }
    ));
    assert!(matches!(cluster.facts[..], [Fact::QuorumLost { .. }]));
    // A rollback continues.
    let mut cluster = rolling(Strategy::default());
    cluster.update(2);
    roll_back(&mut cluster);
    cluster.apply_as_leader(lose_quorum());
    assert_eq!(
        (cluster.status(), cluster.facts.len()),
        (Status::RollingBack, 0)
    );
}

/// Returns a copy of the cluster after a tick at run time `after_ms`.
fn after_tick_at(cluster: &TestCluster, at_run_ms: u64) -> TestCluster {
    let mut cluster = cluster.fork();
    cluster.state.head.clock.run_ms = at_run_ms;
    cluster.apply_as_leader(TICK);
    cluster
}

#[test]
fn progress_deadline_pauses_plan() {
    let mut cluster = rolling(Strategy::default());
    cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
    let deadline = cluster.plan().strategy.progress_deadline.0;
    assert_eq!(
        after_tick_at(&cluster, deadline).status(),
        Status::InProgress
    );
    let paused = after_tick_at(&cluster, deadline + 1).status();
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
    let mut cluster = rolling(Strategy::default());
    let deadline = cluster.plan().strategy.progress_deadline.0;
    for run_ms in [10, 20, deadline] {
        cluster.state.head.clock.run_ms = run_ms;
        cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
        let reason = "a safety check failed".to_owned();
        let returned = IntentResult::GrantReturned { reason };
        cluster.report_result(2, returned, false).unwrap();
    }
    // The deadline counts from the first grant, at 10 ms.
    assert_eq!(
        after_tick_at(&cluster, 10 + deadline).status(),
        Status::InProgress
    );
    let paused = after_tick_at(&cluster, 11 + deadline).status();
    assert!(matches!(paused, Status::Paused { .. }), "{paused:?}");
    // Real progress resets the deadline.
    cluster.update(2);
    assert_eq!(
        after_tick_at(&cluster, 11 + deadline).status(),
        Status::InProgress
    );
}

#[test]
fn cancel_waits_for_host_until_rollback_deadline() {
    let mut cluster = rolling(Strategy::default());
    cluster.start_update(2);
    cluster
        .apply_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    let deadline = cluster.plan().strategy.rollback_deadline.0;
    assert_eq!(
        after_tick_at(&cluster, deadline).status(),
        Status::InProgress
    );
    assert_eq!(
        after_tick_at(&cluster, deadline + 1).status(),
        Status::Cancelled
    );
}

#[test]
fn overdue_rollback_fails_and_names_remaining_nodes() {
    let mut cluster = rolling(Strategy::default());
    cluster.update(2);
    cluster.update(3);
    roll_back(&mut cluster);
    cluster.progress(3).status = progress::Status::RolledBack;
    let deadline = cluster.plan().strategy.rollback_deadline.0;
    assert_eq!(
        after_tick_at(&cluster, deadline).status(),
        Status::RollingBack
    );
    let mut late = after_tick_at(&cluster, deadline + 1);
    assert_eq!(late.status(), Status::Failed);
    let detail = late.plan().detail.clone().unwrap();
    assert!(detail.ends_with("not rolled back: n2"), "{detail}");
}

#[test]
fn handoff_fails_after_retries_or_without_candidate() {
    let handoff_failure = |target| {
        Command::RecordHandoffFailure(RecordHandoffFailure {
            target,
            reason: "it did not answer".to_owned(),
        })
    };
    let mut cluster = rolling(Strategy::default());
    assert_eq!(
        cluster.rejection(2, handoff_failure(None)),
        Some(Refusal::NotTheLeader)
    );
    for tries in 1..=HANDOFF_TRIES_MAX {
        cluster.apply_as_leader(handoff_failure(Some(MemberId(2))));
        let term = &cluster.state.head.term;
        assert_eq!(term.handoff_failed, tries == HANDOFF_TRIES_MAX);
    }
    assert_eq!(cluster.status(), Status::InProgress);
    let on_handoff_failure = OnHandoffFailure::Pause;
    let mut cluster = rolling(Strategy {
        on_handoff_failure,
        ..Strategy::default()
    });
    cluster.apply_as_leader(handoff_failure(None));
    assert!(cluster.state.head.term.handoff_failed);
    assert!(matches!(cluster.status(), Status::Paused { .. }));
}

#[test]
fn node_failure_follows_strategy() {
    let outcome_with = |strategy| {
        let mut cluster = rolling(on_failure(strategy));
        cluster.update(2);
        cluster.apply_as_leader(fail(&cluster, 2));
        (cluster.status(), cluster.rollback_scope())
    };
    let only_n2 = Scope::Nodes([name(2)].into());
    let rolling_back = Status::RollingBack;
    assert_eq!(
        outcome_with(OnNodeFailure::RollbackNode),
        (rolling_back.clone(), Some(only_n2))
    );
    assert_eq!(
        outcome_with(OnNodeFailure::RollbackAll),
        (rolling_back, Some(Scope::All))
    );
    let (paused, scope) = outcome_with(OnNodeFailure::Pause);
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
    let mut cluster = TestCluster::staging(3, Strategy::default());
    cluster.apply_as_leader(fail(&cluster, 2));
    assert_eq!(
        (cluster.status(), cluster.rollback_scope()),
        (Status::Failed, None)
    );
    // A granted node is untouched until it has a permit.
    let mut granted = rolling(Strategy::default());
    granted.apply_as_leader(granted.grant(2, Purpose::Update, &[]));
    let mut permitted = granted.fork();
    granted.apply_as_leader(fail(&granted, 2));
    assert_eq!(granted.status(), Status::Failed);
    permitted.permit(2, PermitKind::Drain).unwrap();
    permitted.apply_as_leader(fail(&permitted, 2));
    assert_eq!(permitted.status(), Status::RollingBack);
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
    let outcome_with = |database: Database, permitted: bool| {
        let mut cluster = rolling(Strategy::default());
        cluster.update(3);
        cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
        if permitted {
            cluster.permit(2, PermitKind::Drain).unwrap();
        }
        cluster.node(2).database = database;
        cluster.report_result(2, failed.clone(), permitted).unwrap();
        (cluster.node_status(2), cluster.status())
    };
    // The plan ends with another node on the new release.
    let rolled_back = ("RolledBack".to_owned(), Status::Failed);
    let old = healthy(old_binary());
    let needs_rollback = |statuses: (String, Status)| statuses.1 == Status::RollingBack;
    assert_eq!(outcome_with(old.clone(), true), rolled_back);
    assert_eq!(outcome_with(old.clone(), false), rolled_back);
    // A real rollback is needed if the new binary is installed or running, or the node is
    // unhealthy.
    let installed = Some(new_binary().digest);
    assert!(needs_rollback(outcome_with(
        Database {
            installed,
            ..old.clone()
        },
        true
    )));
    assert!(needs_rollback(outcome_with(healthy(new_binary()), true)));
    assert!(needs_rollback(outcome_with(
        Database {
            healthy: false,
            ..old
        },
        false
    )));
}

#[test]
fn plan_ends_when_no_node_is_in_progress() {
    let mut cluster = rolling(Strategy::default());
    cluster.update(2);
    cluster.update(3);
    // The last node is updated but still drained, so the plan waits for it.
    cluster.state.head.term.handoff_failed = true;
    cluster.start_update(1);
    cluster.node(1).database = Database {
        drained: true,
        ..healthy(new_binary())
    };
    cluster.report_result(1, updated(), true).unwrap();
    assert_eq!(
        (cluster.node_status(1).as_str(), cluster.status()),
        ("Updated", Status::InProgress)
    );
    cluster.node(1).database.drained = false;
    cluster.report_result(1, updated(), true).unwrap();
    assert_eq!(cluster.status(), Status::Completed);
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
    let mut cluster = TestCluster::staging(3, Strategy::default());
    cluster
        .report_result(3, IntentResult::Staged, false)
        .unwrap();
    cluster
        .apply_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    assert_eq!(cluster.status(), Status::Cancelled);
    assert_eq!(cluster.node(2).intent, None);
    assert!(
        cluster.node(3).intent.is_some(),
        "a host that finished staging should keep its desired state"
    );
}
