//! Tests which gaps in the log count as a loss of quorum. A gap is simulated by advancing the boot
//! clock that a member reads, while its store keeps the real one.

use std::sync::atomic::Ordering;

use aegis_updates_cluster::state_machine::commands::{Command, PausePlan};
use aegis_updates_cluster::state_machine::test_log::{PLAN, execute, spec};
use aegis_updates_model::base::limits::{IDLE_TICK_INTERVAL, QUORUM_LOSS_GRACE};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::{OnQuorumLoss, Strategy};

use super::support::{TestCluster, create_token, eventually};

/// Longer than the grace period, and shorter than the tick interval of an idle cluster.
const GAP_MS: u64 = 2 * QUORUM_LOSS_GRACE.0;

/// Starts a cluster with a plan in progress. No host acts on the plan.
async fn cluster_with_plan(members: usize) -> TestCluster {
    let mut cluster = TestCluster::new(members).await;
    cluster.wait_for_voters(members).await;
    cluster.start_sampling();
    let strategy = Strategy {
        on_quorum_loss: OnQuorumLoss::Pause,
        ..Strategy::default()
    };
    for command in [Command::CreatePlan(spec(strategy)), execute()] {
        cluster.write_at(0, command).await.unwrap();
    }
    cluster
}

fn skip_time(cluster: &TestCluster, ms: u64) {
    for member in &cluster.members {
        member.clock.boot_ahead_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

/// The leader may lose its term right after this entry, and its successor then sees no gap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_entry_after_an_outage_reports_it() {
    let cluster = cluster_with_plan(3).await;
    skip_time(&cluster, GAP_MS);
    cluster.write_at(0, create_token("first")).await.unwrap();
    let state = cluster.member_service(0).replica().state();
    let detail = state.plan(PLAN).unwrap().detail.clone().unwrap_or_default();
    assert!(detail.contains("leader applied no entry"), "{detail:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_change_in_a_pause_is_a_loss_only_after_a_missed_tick() {
    for (gap_ms, is_loss) in [(GAP_MS, false), (IDLE_TICK_INTERVAL.0 + GAP_MS, true)] {
        let mut cluster = cluster_with_plan(3).await;
        let pause = Command::PausePlan(PausePlan { plan: PLAN });
        cluster.write_at(0, pause).await.unwrap();
        let old_term = cluster.member_service(0).replica().state().head.term.number;
        skip_time(&cluster, gap_ms);
        cluster.members.remove(cluster.leader()).shutdown().await;
        let replica = cluster.member_service(0).replica();
        eventually("a new term is open", async || {
            let term = &replica.state().head.term;
            term.number > old_term && term.opened
        })
        .await;
        let status = replica.state().plan(PLAN).unwrap().status.clone();
        assert!(
            matches!(status, Status::Paused { quorum_lost, .. } if quorum_lost == is_loss),
            "after {gap_ms} ms: {status:?}"
        );
        cluster.shutdown().await;
    }
}
