//! Tests the barriers of a hard fork, in which two versions must never run together. All nodes stop
//! before any starts, and all are verified before any serves. Pausing midway rolls back.
//!
//! A host needs a permit to drain, to restart and to start its database. The barriers delay those
//! permits.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::statements::{Counts, Judgement, Verdict};

use crate::state_machine::commands::{Command, PausePlan, Purpose};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{
    PLAN, TestCluster, healthy, name, new_binary, old_binary, updated,
};

/// Returns a hard fork in which every node has its drain permit.
fn drained() -> TestCluster {
    let strategy = Strategy {
        hard_fork: true,
        ..Strategy::default()
    };
    let mut cluster = TestCluster::rolling(3, strategy);
    // Record a failed leadership transfer, so that the leader's node can be granted too.
    cluster.state.head.term.handoff_failed = true;
    for number in 1..=3 {
        cluster.apply_as_leader(cluster.grant(number, Purpose::Update, &[]));
        cluster.permit(number, PermitKind::Drain).unwrap();
    }
    cluster
}

/// Whether this permit would be rejected because other nodes have not reached the barrier.
fn is_blocked_by_barrier(cluster: &mut TestCluster, number: u64, kind: PermitKind) -> bool {
    let refused = cluster.fork().permit(number, kind);
    matches!(refused, Err(Refusal::NotInStep { .. }))
}

/// Obtains the node's restart permit and reports that its database has stopped.
fn stop(cluster: &mut TestCluster, number: u64) {
    cluster.permit(number, PermitKind::Restart).unwrap();
    cluster.node(number).database.digest = None;
    cluster.report(number, Report::Stopped).unwrap();
}

#[test]
fn nodes_pass_each_barrier_together() {
    let mut cluster = drained();
    // No node may stop until all have drained and reached the swap.
    for number in 1..=3 {
        assert!(is_blocked_by_barrier(&mut cluster, 1, PermitKind::Restart));
        cluster
            .report(number, Report::Entered(Step::Swapping))
            .unwrap();
    }
    // No node may start until all have stopped.
    for number in 1..=3 {
        assert!(number == 1 || is_blocked_by_barrier(&mut cluster, 1, PermitKind::Start));
        stop(&mut cluster, number);
    }
    for number in 1..=3 {
        cluster.permit(number, PermitKind::Start).unwrap();
        cluster.node(number).database = healthy(new_binary());
    }
    // No node may serve until all are verified.
    for number in 1..=3 {
        assert!(cluster.plan().has_other_unverified_nodes(&name(1)));
        cluster
            .report(number, Report::Entered(Step::Rejoining))
            .unwrap();
    }
    assert!(!cluster.plan().has_other_unverified_nodes(&name(1)));
}

#[test]
fn failing_statements_pause_only_after_every_node() {
    let mut cluster = drained();
    let judgement = Judgement {
        verdict: Verdict::Rose,
        before: Counts::default(),
        after: Counts::default(),
    };
    cluster.report(1, Report::Statements(judgement)).unwrap();
    for number in 1..=3 {
        assert_eq!(cluster.status(), Status::InProgress);
        cluster.node(number).database = healthy(new_binary());
        cluster.report_result(number, updated(), true).unwrap();
    }
    assert!(matches!(cluster.status(), Status::Paused { .. }));
}

/// `n1` may be starting the new release when `n2` gets its rollback.
#[test]
fn rollback_start_waits_until_new_release_is_stopped() {
    let mut cluster = drained();
    for number in 1..=3 {
        cluster
            .report(number, Report::Entered(Step::Swapping))
            .unwrap();
    }
    (1..=3).for_each(|number| stop(&mut cluster, number));
    cluster.permit(1, PermitKind::Start).unwrap();
    let failed = IntentResult::Failed {
        step: Step::Restarting,
        class: Class::LauncherActivationFailed,
        detail: "it exited immediately".to_owned(),
    };
    cluster.report_result(2, failed, true).unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
    // `n2` may start the old binary only after `n1` has stopped, in the second iteration.
    for number in [2, 1, 3] {
        cluster.apply_as_leader(cluster.grant(
            number,
            Purpose::Rollback { is_unhealthy: true },
            &[1, 2, 3],
        ));
        cluster.permit(number, PermitKind::Drain).unwrap();
        cluster.permit(number, PermitKind::Restart).unwrap();
        cluster.report(number, Report::Stopped).unwrap();
        assert_eq!(
            is_blocked_by_barrier(&mut cluster, 2, PermitKind::Start),
            number == 2
        );
    }
    cluster.permit(2, PermitKind::Start).unwrap();
    cluster.node(2).database = healthy(old_binary());
}

/// The nodes ran two different versions before the fork. If each waited for the other to stop, none
/// would serve.
#[test]
fn rollback_allows_mixed_previous_versions() {
    let mut cluster = drained();
    for number in 1..=3 {
        cluster
            .report(number, Report::Entered(Step::Swapping))
            .unwrap();
    }
    let older = Digest::of(b"older");
    cluster.progress(2).rollback_target.as_mut().unwrap().digest = older;
    (1..=2).for_each(|number| stop(&mut cluster, number));
    cluster
        .apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    for number in 1..=2 {
        let rollback = Purpose::Rollback { is_unhealthy: true };
        cluster.apply_as_leader(cluster.grant(number, rollback, &[1, 2]));
        cluster.permit(number, PermitKind::Drain).unwrap();
        cluster.permit(number, PermitKind::Restart).unwrap();
        cluster.permit(number, PermitKind::Start).unwrap();
    }
}

#[test]
fn pause_during_cutover_rolls_back() {
    let mut cluster = drained();
    cluster
        .apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
}

/// A crashed database does not count as stopped, because its supervisor could restart the old
/// release beside the new one.
#[test]
fn crashed_database_does_not_count_as_stopped() {
    let mut cluster = drained();
    for number in 1..=3 {
        cluster
            .report(number, Report::Entered(Step::Swapping))
            .unwrap();
    }
    stop(&mut cluster, 1);
    stop(&mut cluster, 2);
    cluster.node(3).database.digest = None;
    assert!(is_blocked_by_barrier(&mut cluster, 1, PermitKind::Start));
    stop(&mut cluster, 3);
    assert!(!is_blocked_by_barrier(&mut cluster, 1, PermitKind::Start));
}
