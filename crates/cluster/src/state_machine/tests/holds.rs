//! Tests holds, which block all updates for a limited time.
//!
//! A grant is the leader's decision to disrupt a node, and a `Gate` is a safety check that can
//! block it.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{
    Command, HoldRolls, Purpose, ReleaseHold, RollBackPlan, Tick,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{PLAN, TestCluster};

const HOUR: u64 = 3_600_000;

/// Returns a running plan that has updated `n2`, under an operator's one-hour hold.
fn cluster_with_hold() -> TestCluster {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.update(2);
    let hold = Command::HoldRolls(HoldRolls { ttl_ms: HOUR });
    cluster.apply_as_operator(hold).unwrap();
    cluster
}

#[test]
fn hold_blocks_updates_until_it_expires() {
    let mut cluster = cluster_with_hold();
    let grant = |cluster: &TestCluster| cluster.grant(3, Purpose::Update, &[]);
    assert_eq!(cluster.blocking_gate(grant(&cluster)), Some(Gate::Hold));
    cluster.wall_ms += HOUR;
    assert_eq!(cluster.blocking_gate(grant(&cluster)), None);
}

#[test]
fn hold_does_not_block_rollback() {
    let mut cluster = cluster_with_hold();
    let (plan, nodes) = (PLAN, None);
    cluster
        .apply_as_operator(Command::RollBackPlan(RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }))
        .unwrap();
    cluster.apply_as_leader(cluster.grant(
        2,
        Purpose::Rollback {
            is_unhealthy: false,
        },
        &[],
    ));
    cluster.permit(2, PermitKind::Drain).unwrap();
}

#[test]
fn releasing_anothers_hold_requires_all_flag() {
    let mut cluster = cluster_with_hold();
    let release = |all| Command::ReleaseHold(ReleaseHold { all, holder: None });
    let by_other_caller = cluster.apply_as_member(1, release(false));
    assert!(
        matches!(by_other_caller, Err(Refusal::HeldByOthers { .. })),
        "{by_other_caller:?}"
    );
    assert_eq!(
        cluster.fork().apply_as_member(1, release(true)),
        Ok(Reply::Done)
    );
    assert_eq!(cluster.apply_as_operator(release(false)), Ok(Reply::Done));
    assert_eq!(
        cluster.apply_as_operator(release(false)),
        Ok(Reply::Unchanged)
    );
}

/// The hold lasts longer than the plan's progress deadline, which is measured in `run_ms`, the
/// replicated clock for timeouts.
#[test]
fn hold_suspends_progress_deadline() {
    let mut cluster = cluster_with_hold();
    cluster.state.head.clock.run_ms += 2 * cluster.plan().strategy.progress_deadline.0;
    let tick = || Command::Tick(Tick { previous_ms: 1 });
    cluster.apply_as_leader(tick());
    assert_eq!(cluster.status(), Status::InProgress);
    // The plan does not time out when the hold expires either.
    cluster.wall_ms += HOUR;
    cluster.apply_as_leader(tick());
    assert_eq!(cluster.status(), Status::InProgress);
}
