//! Tests the processing that every log entry gets around its command: idempotency keys, limits,
//! terms, versions, clocks, outage detection, consistency checks and journal facts.
//!
//! Run time (`run_ms`) is the replicated clock that nearly stops without a quorum. A grant lets a
//! plan disrupt a node and gives it a slot, one unit of `max_unavailable`. A permit is the short
//! lease that a host then needs to drain or restart its database. A generation is the version of a
//! node's desired state. A Raft term is open once its leader has committed `OpenTerm`, and commands
//! are rejected until then.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token::{Permission, Token};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::{
    REASON_LENGTH_MAX, REQUEST_KEY_TTL, REQUEST_KEY_TTL_MIN, REQUEST_KEYS_MAX,
    REQUEST_KEYS_PER_PRINCIPAL_MAX, RUN_STEP_MAX, TOKENS_MAX,
};
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_model::plans::plan::{Direction, Scope, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::strategy::Strategy;

use crate::journal::fact::Fact;
use crate::state_machine::apply::{apply, apply_first_of_term, apply_membership};
use crate::state_machine::commands::{
    CancelPlan, ClearDrift, Command, CreateToken, FailNode, OpenTerm, PausePlan, Purpose,
    RevokeToken, RollBackPlan, SkipNode, Tick,
};
use crate::state_machine::invariants::{Violation, check};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, Request};
use crate::state_machine::submission::{Position, RequestKey, Submission};
use crate::state_machine::test_log::{PLAN, START_WALL_MS, TestCluster, execute, name, spec};

fn operator() -> Principal {
    Principal::Token {
        id: "operator".to_owned(),
        role: Role::Operator,
    }
}

/// Returns a submission that creates a plan, with the idempotency key `first`.
fn create_plan_submission() -> Submission {
    Submission {
        elapsed_ms: 0,
        run_ms: None,
        wall_ms: START_WALL_MS,
        actor: operator(),
        reason: None,
        request: Some(key("first", b"body")),
        command: Command::CreatePlan(spec(Strategy::default())),
    }
}

fn key(key: &str, body: &[u8]) -> RequestKey {
    RequestKey {
        key: key.to_owned(),
        body: Digest::of(body),
    }
}

fn apply_submission(cluster: &mut TestCluster, submission: &Submission) -> Result<Reply, Refusal> {
    let position = Position {
        index: cluster.state.head.applied + 1,
        term: cluster.term,
        leader: MemberId(1),
    };
    let outcome = apply(&mut cluster.state, position, submission);
    cluster.facts = outcome
        .facts
        .into_iter()
        .map(|record| record.fact)
        .collect();
    outcome.result
}

#[test]
fn repeated_request_returns_stored_reply() {
    let mut cluster = TestCluster::with_nodes(3);
    let first = apply_submission(&mut cluster, &create_plan_submission()).unwrap();
    assert_eq!(
        apply_submission(&mut cluster, &create_plan_submission()),
        Ok(first.clone())
    );
    assert_eq!((cluster.state.plans.len(), cluster.facts.len()), (1, 0));
    // The same key with a different request body is rejected.
    let mut other = create_plan_submission();
    other.request = Some(key("first", b"another body"));
    let reused = Refusal::KeyReused {
        key: "first".to_owned(),
    };
    assert_eq!(apply_submission(&mut cluster, &other), Err(reused));
    // The key is remembered for exactly `REQUEST_KEY_TTL`.
    let mut later = create_plan_submission();
    later.wall_ms = START_WALL_MS + REQUEST_KEY_TTL.0;
    assert_eq!(apply_submission(&mut cluster, &later), Ok(first));
    later.wall_ms += 1;
    apply_submission(&mut cluster, &later).unwrap();
    assert_eq!(cluster.state.plans.len(), 2, "the key should have expired");
    later.request = Some(key("second", b"body"));
    apply_submission(&mut cluster, &later).unwrap();
    assert_eq!(cluster.state.requests.len(), 2);
}

#[test]
fn idempotency_table_is_bounded() {
    let mut cluster = TestCluster::with_nodes(3);
    // Spread the stored requests over several tokens, so that none exceeds its own quota.
    let stored = |number: usize| {
        let id = (number / REQUEST_KEYS_PER_PRINCIPAL_MAX).to_string();
        let role = Role::Operator;
        Request {
            actor: Principal::Token { id, role },
            key: key(&number.to_string(), b""),
            wall_ms: START_WALL_MS,
            reply: Reply::Done,
        }
    };
    // Fill the table except for one entry.
    cluster.state.requests = (1..REQUEST_KEYS_MAX).map(stored).collect();
    let mut full = cluster.fork();
    apply_submission(&mut cluster, &create_plan_submission()).unwrap();
    full.state.requests.insert(stored(0));
    let limit = REQUEST_KEYS_MAX;
    let refused = Err(Refusal::RequestTableFull { limit });
    assert_eq!(
        apply_submission(&mut full, &create_plan_submission()),
        refused
    );
}

#[test]
fn busiest_caller_loses_its_oldest_key_at_a_limit() {
    let token = |id: usize| Principal::Token {
        id: id.to_string(),
        role: Role::Operator,
    };
    let quota = REQUEST_KEYS_PER_PRINCIPAL_MAX;
    // First the operator is at its quota. Then the table is full, and token 0 has the most keys.
    for (busiest, total) in [(operator(), quota + 1), (token(0), REQUEST_KEYS_MAX)] {
        // A higher number is an older key.
        let stored = |number: usize| Request {
            actor: match number < quota {
                true => busiest.clone(),
                false => token(1 + number % 10),
            },
            key: key(&number.to_string(), b""),
            wall_ms: START_WALL_MS - number as u64,
            reply: Reply::Done,
        };
        let mut cluster = TestCluster::with_nodes(3);
        cluster.state.requests = (0..total).map(stored).collect();
        let mut submission = create_plan_submission();
        submission.wall_ms += REQUEST_KEY_TTL_MIN.0;
        apply_submission(&mut cluster, &submission).unwrap();
        let requests = &cluster.state.requests;
        assert_eq!(requests.len(), total);
        assert!(requests.contains_key(&(operator(), "first".to_owned())));
        assert!(!requests.contains_key(&(busiest, (quota - 1).to_string())));
    }
}

/// The CLI always sends an idempotency key. If one token could fill the table, no operator could
/// pause a plan.
#[test]
fn key_quota_is_per_principal_and_exempts_stops() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    let keyed_submission = |by: Principal, number: usize, command: Command| Submission {
        actor: by,
        request: Some(key(&number.to_string(), b"body")),
        command,
        ..create_plan_submission()
    };
    let greedy = || Principal::Token {
        id: "greedy".to_owned(),
        role: Role::Operator,
    };
    let clear = || {
        let node = name(1);
        Command::ClearDrift(ClearDrift { node })
    };
    // One token uses up its quota with a command that changes nothing.
    for number in 1..=REQUEST_KEYS_PER_PRINCIPAL_MAX {
        apply_submission(&mut cluster, &keyed_submission(greedy(), number, clear())).unwrap();
    }
    let limit = REQUEST_KEYS_PER_PRINCIPAL_MAX;
    let full = Err(Refusal::RequestTableFull { limit });
    assert_eq!(
        apply_submission(&mut cluster, &keyed_submission(greedy(), 0, clear())),
        full
    );
    let repeated = apply_submission(&mut cluster, &keyed_submission(greedy(), 1, clear()));
    assert_eq!(
        repeated,
        Ok(Reply::Unchanged),
        "the stored key should not be evicted"
    );
    // Another token is unaffected.
    apply_submission(&mut cluster, &keyed_submission(operator(), 0, clear())).unwrap();
    let plan = PLAN;
    let nodes = None;
    // Commands that stop a plan are accepted even over the quota.
    for stop_command in [
        Command::PausePlan(PausePlan { plan }),
        Command::CancelPlan(CancelPlan { plan }),
        Command::RollBackPlan(RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }),
    ] {
        let description = format!("{stop_command:?}");
        let stored = cluster.state.requests.len();
        let stopped = apply_submission(
            &mut cluster.fork(),
            &keyed_submission(greedy(), 0, stop_command),
        );
        assert!(stopped.is_ok(), "{description}: {stopped:?}");
        assert_eq!(cluster.state.requests.len(), stored);
    }
}

#[test]
fn token_limit_evicts_revoked_and_expired_tokens() {
    // Here `grants` is the token's permission. It is unrelated to a plan's grants.
    let token = |number: usize, grants| Token {
        created: None,
        revocation: None,
        rotated_wall_ms: None,
        id: number.to_string(),
        hash: Digest::of(b"secret"),
        permission: grants,
        expires_wall_ms: START_WALL_MS + 1,
        revoked: false,
        key: None,
    };
    let create_token = || {
        Command::CreateToken(CreateToken {
            id: "another".to_owned(),
            hash: Digest::of(b"other"),
            grants: Permission::Join,
            ttl_ms: 1,
            key: None,
        })
    };
    let mut cluster = TestCluster::with_nodes(1);
    let viewer = Permission::Role(Role::Viewer);
    // Fill the table except for one entry.
    cluster.state.tokens = (1..TOKENS_MAX)
        .map(|number| token(number, viewer))
        .collect();
    cluster.fork().apply_as_operator(create_token()).unwrap();
    let limit = TOKENS_MAX;
    let full = Err(Refusal::TooManyTokens { limit });
    cluster.state.tokens.insert(token(0, Permission::Join));
    assert_eq!(cluster.fork().apply_as_operator(create_token()), full);
    // A revoked token makes room.
    let mut revoked = cluster.fork();
    let id = "7".to_owned();
    revoked
        .apply_as_operator(Command::RevokeToken(RevokeToken { id }))
        .unwrap();
    revoked.apply_as_operator(create_token()).unwrap();
    assert!(!revoked.state.tokens.contains_key("7"));
    assert_eq!(revoked.state.tokens.len(), TOKENS_MAX);
    // So does an expired token.
    cluster.wall_ms = START_WALL_MS + 1;
    cluster.apply_as_operator(create_token()).unwrap();
    assert_eq!(
        cluster.state.tokens.len(),
        TOKENS_MAX,
        "the new token should replace an expired one"
    );
}

#[test]
fn entry_requires_open_term_and_formed_cluster() {
    let mut cluster = TestCluster::with_nodes(3);
    // The length of the operator's reason is limited.
    let mut submission = create_plan_submission();
    submission.reason = Some("x".repeat(REASON_LENGTH_MAX));
    apply_submission(&mut cluster.fork(), &submission).unwrap();
    submission.reason = Some("x".repeat(REASON_LENGTH_MAX + 1));
    let limit = REASON_LENGTH_MAX;
    let too_long = Err(Refusal::ReasonTooLong { limit });
    assert_eq!(apply_submission(&mut cluster, &submission), too_long);
    // A new term must be opened first.
    cluster.term += 1;
    assert_eq!(
        apply_submission(&mut cluster, &create_plan_submission()),
        Err(Refusal::TermNotOpen)
    );
    cluster.apply_as_leader(Command::OpenTerm(OpenTerm { idle_ms: None }));
    // The cluster must have been formed.
    cluster.state.head.cluster = None;
    assert_eq!(
        apply_submission(&mut cluster, &create_plan_submission()),
        Err(Refusal::NotFormed)
    );
}

#[test]
fn first_entry_of_term_records_leader() {
    let mut cluster = TestCluster::with_nodes(3);
    let position = |index, term, leader| Position {
        index,
        term,
        leader: MemberId(leader),
    };
    apply_first_of_term(&mut cluster.state, position(40, 8, 2));
    let term = cluster.state.head.term.clone();
    assert_eq!(
        (term.number, term.leader, term.opened),
        (8, Some(MemberId(2)), false)
    );
    assert_eq!(cluster.state.head.applied, 40);
    let members = [1, 2].map(MemberId);
    let mut change = |index, joint| {
        let at = position(index, 9, 3);
        apply_membership(&mut cluster.state, at, &members, &members, joint).len()
    };
    // A joint configuration records no journal fact, and the final one records one.
    assert_eq!((change(41, true), change(42, false)), (0, 1));
    assert_eq!(cluster.state.head.term.leader, Some(MemberId(3)));
    assert_eq!(cluster.state.head.journal.last_index, 42);
}

#[test]
fn journal_counts_every_fact() {
    let mut cluster = TestCluster::with_nodes(3);
    let before = cluster.state.head.journal.count;
    apply_submission(&mut cluster, &create_plan_submission()).unwrap();
    assert_eq!(cluster.state.head.journal.count, before + 1);
    cluster.apply_as_operator(execute()).unwrap();
    let recorded = cluster.facts.len() as u64;
    assert_eq!(cluster.state.head.journal.count, before + 1 + recorded);
}

/// An entry advances run time by its `elapsed_ms`, up to `RUN_STEP_MAX`. `Submission::run_ms` is an
/// optional lower cap, which the leader sets so that entries queued together share one step.
#[test]
fn run_time_step_is_capped() {
    let run_time_step = |elapsed_ms, run_ms| {
        let mut cluster = TestCluster::with_nodes(1);
        let before_ms = cluster.state.run_ms();
        let submission = Submission {
            elapsed_ms,
            run_ms,
            ..create_plan_submission()
        };
        let _ = apply_submission(&mut cluster, &submission);
        cluster.state.run_ms() - before_ms
    };
    assert_eq!(run_time_step(900, None), 900);
    assert_eq!(run_time_step(60_000, None), RUN_STEP_MAX.0);
    assert_eq!(run_time_step(900, Some(300)), 300);
    assert_eq!(run_time_step(900, Some(0)), 0);
    assert_eq!(run_time_step(60_000, Some(60_000)), RUN_STEP_MAX.0);
}

/// If ticks were due every second and the leader applied nothing for a minute, it had lost its
/// quorum.
#[test]
fn gap_is_quorum_loss_only_if_ticks_were_due() {
    let detects_quorum_loss = |mut cluster: TestCluster| {
        let tick = Submission {
            elapsed_ms: 60_000,
            actor: Principal::Member {
                member: MemberId(1),
            },
            request: None,
            command: Command::Tick(Tick { previous_ms: 1 }),
            ..create_plan_submission()
        };
        apply_submission(&mut cluster, &tick).unwrap();
        // A quorum loss either pauses the plan or starts the countdown to a rollback.
        let is_paused_by_loss = matches!(
            cluster.status(),
            Status::Paused {
                quorum_lost: true,
                ..
            }
        );
        is_paused_by_loss || cluster.plan().rollback_notice_until_run_ms.is_some()
    };
    let paused = |has_node_in_progress: bool| {
        let mut cluster = TestCluster::rolling(3, Strategy::default());
        if has_node_in_progress {
            cluster.start_update(2);
        }
        cluster
            .apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
            .unwrap();
        cluster
    };
    // Ticks are due while a plan runs, or while a paused plan has a node in progress.
    assert!(detects_quorum_loss(TestCluster::rolling(
        3,
        Strategy::default()
    )));
    assert!(!detects_quorum_loss(paused(false)));
    assert!(detects_quorum_loss(paused(true)));
}

#[test]
fn internal_error_pauses_plan_and_raises_alarm() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    // Corrupt the state: a staged node always has a rollback target.
    cluster.progress(2).rollback_target = None;
    let grant = cluster.grant(2, Purpose::Update, &[]);
    let refused = cluster.apply_as_member(1, grant);
    assert!(matches!(refused, Err(Refusal::Internal { .. })));
    assert!(matches!(cluster.status(), Status::Paused { .. }));
    assert!(matches!(
        cluster.facts[..],
        [Fact::Alarm { .. }, Fact::PlanStatus { .. }]
    ));
}

#[test]
fn consistency_check_detects_each_violation() {
    let granted = || {
        let mut cluster = TestCluster::rolling(3, Strategy::default());
        cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
        cluster
    };
    let node = || name(2);
    let violations_after = |corrupt: &dyn Fn(&mut TestCluster)| {
        let mut cluster = granted();
        corrupt(&mut cluster);
        check(&cluster.state)
    };
    assert_eq!(violations_after(&|_| {}), []);
    // Inconsistent generations, slots and permits.
    let mismatched = violations_after(&|cluster| cluster.node(2).generation.number += 1);
    assert_eq!(mismatched, [Violation::GenerationMismatch { node: node() }]);
    let without_slot = violations_after(&|cluster| cluster.node(2).slot = None);
    assert_eq!(without_slot, [Violation::GrantWithoutSlot { node: node() }]);
    let permitted =
        violations_after(&|cluster| cluster.permit(2, PermitKind::Drain).map(drop).unwrap());
    assert_eq!(permitted, []);
    let future_permit = violations_after(&|cluster| {
        cluster.permit(2, PermitKind::Drain).unwrap();
        cluster.node(2).open_permits[0].generation.number += 1;
    });
    assert_eq!(
        future_permit,
        [Violation::PermitForFutureGeneration { node: node() }]
    );
    let over_budget = violations_after(&|cluster| {
        let slot = cluster.node(2).slot.clone();
        cluster.node(3).slot = slot;
    });
    let (held, allowed) = (2, 1);
    assert_eq!(over_budget, [Violation::OverBudget { held, allowed }]);
    // Plan statuses that contradict the rest of the plan.
    let no_cause = Violation::RollbackWithoutCause { plan: PLAN };
    assert_eq!(
        violations_after(&|cluster| cluster.plan().status = Status::RollingBack),
        [no_cause]
    );
    let (paused_direction, quorum_lost) = (Direction::Forward, false);
    let paused = Status::Paused {
        direction: paused_direction,
        quorum_lost,
    };
    assert_eq!(
        violations_after(&|cluster| cluster.plan().status = paused.clone()),
        []
    );
    let not_updated = violations_after(&|cluster| cluster.plan().status = Status::Completed);
    assert_eq!(
        not_updated.len(),
        3,
        "each node that is not updated should be a violation"
    );
    let all_updated = violations_after(&|cluster| {
        cluster.plan().status = Status::Completed;
        for number in 1..=3 {
            cluster.progress(number).status = progress::Status::Updated;
        }
    });
    assert_eq!(all_updated, []);
}

#[test]
fn status_change_is_journaled_with_reason() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    let (plan, node) = (PLAN, name(2));
    cluster
        .apply_as_operator(Command::PausePlan(PausePlan { plan }))
        .unwrap();
    let journaled_change = |cluster: &TestCluster| match &cluster.facts[..] {
        [Fact::PlanStatus { from, to, .. }] => Some((from.clone(), to.clone())),
        _ => None,
    };
    let change = ("InProgress".to_owned(), "Paused".to_owned());
    assert_eq!(journaled_change(&cluster), Some(change));
    cluster
        .apply_as_operator(Command::SkipNode(SkipNode { plan, node }))
        .unwrap();
    let reasons = |cluster: &TestCluster| -> Vec<Option<String>> {
        let reason = |fact: &Fact| match fact {
            Fact::NodeStatus { detail, .. } => Some(detail.clone()),
            _ => None,
        };
        cluster.facts.iter().filter_map(reason).collect()
    };
    assert_eq!(
        reasons(&cluster),
        [Some("skipped by an operator".to_owned())]
    );
}

/// The rollback's deadline counts from the failure that began it.
#[test]
fn repeated_failure_does_not_restart_rollback_deadline() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.update(2);
    let class = Class::HealthGateFailed;
    cluster.apply_as_leader(Command::FailNode(FailNode {
        plan: PLAN,
        node: name(2),
        expected_generation: cluster.generation(2),
        class,
        detail: "it stayed unhealthy".to_owned(),
        last_progress_run_ms: None,
    }));
    let is_failure_fact = |fact: &Fact| matches!(fact, Fact::NodeStatus { class: Some(recorded_class), detail: Some(_), .. } if *recorded_class == class);
    assert!(cluster.facts.iter().any(is_failure_fact));
    assert_eq!(
        cluster.rollback_scope(),
        Some(Scope::Nodes([name(2)].into()))
    );
    cluster.node(2).database = Database {
        healthy: false,
        ..cluster.node(2).database.clone()
    };
    cluster.state.head.clock.run_ms += 5_000;
    cluster.apply_as_leader(Command::Tick(Tick { previous_ms: 1 }));
    assert_eq!(
        cluster
            .plan()
            .rollback
            .as_ref()
            .map(|cause| cause.since_run_ms),
        Some(0)
    );
}
