//! Tests holds, which block all updates for a limited time.
//!
//! A grant is the leader's decision to disrupt a node, and a `Gate` is a safety check that can
//! block it.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan (a rolling update) whose release every node has downloaded.

use crate::fleet::intent::PermitKind;
use crate::plans::gates::Gate;
use crate::plans::plan::Status;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{
    Command, HoldRolls, Purpose, ReleaseHold, RollBackPlan, Tick,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{PLAN, TestCluster};

const HOUR: u64 = 3_600_000;

/// Returns a running plan that has updated `n2`, under an operator's one-hour hold.
fn held() -> TestCluster {
    let mut log = TestCluster::rolling(3, Strategy::default());
    log.update(2);
    let hold = Command::HoldRolls(HoldRolls { ttl_ms: HOUR });
    log.apply_as_operator(hold).unwrap();
    log
}

#[test]
fn hold_blocks_updates_until_it_expires() {
    let mut log = held();
    let grant = |log: &TestCluster| log.grant(3, Purpose::Update, &[]);
    assert_eq!(log.blocking_gate(grant(&log)), Some(Gate::Hold));
    log.wall_ms += HOUR;
    assert_eq!(log.blocking_gate(grant(&log)), None);
}

#[test]
fn hold_does_not_block_rollback() {
    let mut log = held();
    let (plan, nodes) = (PLAN, None);
    log.apply_as_operator(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }))
    .unwrap();
    log.apply_as_leader(log.grant(
        2,
        Purpose::Rollback {
            is_unhealthy: false,
        },
        &[],
    ));
    log.permit(2, PermitKind::Drain).unwrap();
}

#[test]
fn releasing_anothers_hold_requires_all_flag() {
    let mut log = held();
    let release = |all| Command::ReleaseHold(ReleaseHold { all, holder: None });
    let other = log.apply_as_member(1, release(false));
    assert!(
        matches!(other, Err(Refusal::HeldByOthers { .. })),
        "{other:?}"
    );
    assert_eq!(
        log.fork().apply_as_member(1, release(true)),
        Ok(Reply::Done)
    );
    assert_eq!(log.apply_as_operator(release(false)), Ok(Reply::Done));
    assert_eq!(log.apply_as_operator(release(false)), Ok(Reply::Unchanged));
}

/// The hold lasts longer than the plan's progress deadline, which is measured in `run_ms`, the
/// replicated clock for timeouts.
#[test]
fn hold_suspends_progress_deadline() {
    let mut log = held();
    log.state.head.clock.run_ms += 2 * log.plan().strategy.progress_deadline.0;
    let tick = || Command::Tick(Tick { previous_ms: 1 });
    log.apply_as_leader(tick());
    assert_eq!(log.status(), Status::InProgress);
    // The plan does not time out when the hold expires either.
    log.wall_ms += HOUR;
    log.apply_as_leader(tick());
    assert_eq!(log.status(), Status::InProgress);
}
