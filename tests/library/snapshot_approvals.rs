//! Tests the approvals and limits of state snapshots through the library, on three real daemons.
//!
//! The library reads its socket path from the environment, so each step runs in a child process.

use std::time::Duration;

use aegis_updates::maintenance::{
    AuthorityId, CacheConfig, Epoch, Error, Hash32, MaintenanceService, MaintenanceServiceConfig,
    OTAConfig, SnapshotConfig,
};
use aegis_updates::orchestrator::CONTROL_SOCKET_VARIABLE;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::json;
use tokio::process::Command;

fn service(proposal_timeout: Duration) -> MaintenanceService {
    let config = MaintenanceServiceConfig {
        snapshot: SnapshotConfig {
            proposal_timeout,
            approval_timeout: WAIT_TIMEOUT,
            max_proposals: 10,
        },
        ota: OTAConfig::default(),
        cache: CacheConfig::default(),
    };
    MaintenanceService::new(config).unwrap()
}

async fn propose(service: &MaintenanceService, epoch: u64) -> Result<(), Error> {
    let digest = service.get_current_state().await?.compute_digest();
    service
        .propose_snapshot(AuthorityId::new("test"), Epoch::new(epoch), digest)
        .await
}

#[tokio::test]
#[ignore = "runs in a child process"]
async fn every_voter_approves() {
    let service = service(WAIT_TIMEOUT);
    wait_until(WAIT_TIMEOUT, "the proposal is accepted", async || {
        propose(&service, 10).await.is_ok()
    })
    .await;
    assert_eq!(service.capture_snapshot().await.unwrap().members.len(), 3);
}

#[tokio::test]
#[ignore = "runs in a child process"]
async fn proposal_is_refused() {
    let service = service(WAIT_TIMEOUT);
    // The epoch is taken, so no snapshot starts before the leader notices the stopped daemon.
    wait_until(WAIT_TIMEOUT, "the leader misses a voter", async || {
        propose(&service, 10).await.unwrap_err().code == "snapshot_voters_unreachable"
    })
    .await;
}

#[tokio::test]
#[ignore = "runs in a child process"]
async fn queued_proposal_expires() {
    let (patient, digest) = (service(Duration::from_secs(300)), Hash32::of(b"other"));
    patient
        .propose_snapshot(AuthorityId::new("test"), Epoch::new(20), digest)
        .await
        .unwrap();
    propose(&service(Duration::from_millis(1)), 21)
        .await
        .unwrap();
    wait_until(WAIT_TIMEOUT, "only the last proposal expires", async || {
        let pending = patient.pending_snapshots().await.unwrap();
        pending.len() == 2 && pending[0].state_digest == digest
    })
    .await;
}

async fn run_step(cluster: &Cluster, host: &str, step: &str) {
    let socket = cluster.host(host).unwrap().directory.join("control.sock");
    let output = Command::new(std::env::current_exe().unwrap())
        .arg(format!("snapshot_approvals::{step}"))
        .args(["--exact", "--ignored"])
        .env(CONTROL_SOCKET_VARIABLE, socket)
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("test result: ok. 1 passed;"), "{output:#?}");
}

/// Retries, because the third member may not be a voter yet.
async fn require(cluster: &Cluster, host: &str, count: &str) {
    let arguments = ["cluster", "set", "--snapshot-approvals", count];
    wait_until(WAIT_TIMEOUT, "the setting is accepted", async || {
        stage::run_cli(cluster, host, &arguments)
            .await
            .status
            .success()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_enforces_approvals_and_timeouts() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await.finish().await;
    let leader = cluster.leader().await.unwrap();
    require(&cluster, &leader, "3").await;
    run_step(&cluster, &leader, "every_voter_approves").await;

    let follower = cluster.names().into_iter().find(|name| *name != leader);
    cluster
        .host_mut(&follower.unwrap())
        .unwrap()
        .kill()
        .await
        .unwrap();
    run_step(&cluster, &leader, "proposal_is_refused").await;

    // This snapshot waits for the stopped daemon's database backup, so later ones cannot start.
    require(&cluster, &leader, "0").await;
    let body = json!({ "databases": true });
    cluster
        .api
        .post("/snapshots", &body, "blocker", WAIT_TIMEOUT)
        .await
        .unwrap();
    run_step(&cluster, &leader, "queued_proposal_expires").await;
}
