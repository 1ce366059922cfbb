//! Tests the barriers of a hard fork, in which two versions must never run together. All nodes stop
//! before any starts, and all are verified before any serves. Pausing midway rolls back.
//!
//! A host needs a permit (a short lease) to drain, to restart and to start its database. The
//! barriers delay those permits.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan (a rolling update) whose release every node has downloaded.

use crate::base::digest::Digest;
use crate::base::failure::Class;
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::{IntentResult, Report};
use crate::plans::plan::Status;
use crate::plans::progress::Step;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{Command, PausePlan, Purpose};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, name, new_binary, old_binary};

/// Returns a hard fork in which every node has its drain permit.
fn drained() -> TestCluster {
    let strategy = Strategy {
        hard_fork: true,
        ..Strategy::default()
    };
    let mut log = TestCluster::rolling(3, strategy);
    // Record a failed leadership transfer, so that the leader's node can be granted too.
    log.state.head.term.handoff_failed = true;
    for number in 1..=3 {
        log.apply_as_leader(log.grant(number, Purpose::Update, &[]));
        log.permit(number, PermitKind::Drain).unwrap();
    }
    log
}

/// Whether this permit would be rejected because other nodes have not reached the barrier.
fn is_blocked_by_barrier(log: &mut TestCluster, number: u64, kind: PermitKind) -> bool {
    let refused = log.fork().permit(number, kind);
    matches!(refused, Err(Refusal::NotInStep { .. }))
}

/// Obtains the node's restart permit and reports that its database has stopped.
fn stop(log: &mut TestCluster, number: u64) {
    log.permit(number, PermitKind::Restart).unwrap();
    log.node(number).database.digest = None;
    log.report(number, Report::Stopped).unwrap();
}

#[test]
fn nodes_pass_each_barrier_together() {
    let mut log = drained();
    // No node may stop until all have drained and reached the swap.
    for number in 1..=3 {
        assert!(is_blocked_by_barrier(&mut log, 1, PermitKind::Restart));
        log.report(number, Report::Entered(Step::Swapping)).unwrap();
    }
    // No node may start until all have stopped.
    for number in 1..=3 {
        assert!(number == 1 || is_blocked_by_barrier(&mut log, 1, PermitKind::Start));
        stop(&mut log, number);
    }
    for number in 1..=3 {
        log.permit(number, PermitKind::Start).unwrap();
        log.node(number).database = healthy(new_binary());
    }
    // No node may serve until all are verified.
    for number in 1..=3 {
        assert!(log.plan().has_other_unverified_nodes(&name(1)));
        log.report(number, Report::Entered(Step::Rejoining))
            .unwrap();
    }
    assert!(!log.plan().has_other_unverified_nodes(&name(1)));
}

/// `n1` may be starting the new release when `n2` gets its rollback.
#[test]
fn rollback_start_waits_until_new_release_is_stopped() {
    let mut log = drained();
    for number in 1..=3 {
        log.report(number, Report::Entered(Step::Swapping)).unwrap();
    }
    (1..=3).for_each(|number| stop(&mut log, number));
    log.permit(1, PermitKind::Start).unwrap();
    let failed = IntentResult::Failed {
        step: Step::Restarting,
        class: Class::LauncherActivationFailed,
        detail: "it exited immediately".to_owned(),
    };
    log.report_result(2, failed, true).unwrap();
    assert_eq!(log.status(), Status::RollingBack);
    // `n2` may start the old binary only after `n1` has stopped, in the second iteration.
    for number in [2, 1, 3] {
        log.apply_as_leader(log.grant(
            number,
            Purpose::Rollback { is_unhealthy: true },
            &[1, 2, 3],
        ));
        log.permit(number, PermitKind::Drain).unwrap();
        log.permit(number, PermitKind::Restart).unwrap();
        log.report(number, Report::Stopped).unwrap();
        assert_eq!(
            is_blocked_by_barrier(&mut log, 2, PermitKind::Start),
            number == 2
        );
    }
    log.permit(2, PermitKind::Start).unwrap();
    log.node(2).database = healthy(old_binary());
}

/// The nodes ran two different versions before the fork. If each waited for the other to stop, none
/// would serve.
#[test]
fn rollback_allows_mixed_previous_versions() {
    let mut log = drained();
    for number in 1..=3 {
        log.report(number, Report::Entered(Step::Swapping)).unwrap();
    }
    let older = Digest::of(b"older");
    log.progress(2).rollback_target.as_mut().unwrap().digest = older;
    (1..=2).for_each(|number| stop(&mut log, number));
    log.apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    for number in 1..=2 {
        let rollback = Purpose::Rollback { is_unhealthy: true };
        log.apply_as_leader(log.grant(number, rollback, &[1, 2]));
        log.permit(number, PermitKind::Drain).unwrap();
        log.permit(number, PermitKind::Restart).unwrap();
        log.permit(number, PermitKind::Start).unwrap();
    }
}

#[test]
fn pause_during_cutover_rolls_back() {
    let mut log = drained();
    log.apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
}

/// A crashed database does not count as stopped, because its supervisor could restart the old
/// release beside the new one.
#[test]
fn crashed_database_does_not_count_as_stopped() {
    let mut log = drained();
    for number in 1..=3 {
        log.report(number, Report::Entered(Step::Swapping)).unwrap();
    }
    stop(&mut log, 1);
    stop(&mut log, 2);
    log.node(3).database.digest = None;
    assert!(is_blocked_by_barrier(&mut log, 1, PermitKind::Start));
    stop(&mut log, 3);
    assert!(!is_blocked_by_barrier(&mut log, 1, PermitKind::Start));
}
