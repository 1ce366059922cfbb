//! Crashes a former leader at each fail point of Raft log truncation. It restarts with uncommitted
//! entries that no other member has, and must discard them.

use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::tally::Tally;
use serde_json::json;

use super::control;
use super::labels::{Scenario, selected_labels};

/// The test retries, because the leader's last entry may have reached another member, leaving
/// nothing to truncate.
const TRIES: usize = 5;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow sweep: cargo xtask test --real"]
async fn log_truncation_recovers_from_each_fail_point() {
    let mut tally = Tally::new("fail-points-truncate");
    let labels = selected_labels(|scenario| scenario == Scenario::Truncated);
    assert!(
        !labels.is_empty(),
        "LABELS selects no fail point of this test"
    );
    let mut cluster = control::cluster().await;
    for (label, _) in labels {
        let mut outcome = Err("never tried".to_owned());
        for attempt in 0..TRIES {
            outcome = run_case(&mut cluster, label, attempt).await;
            if outcome.is_ok() {
                break;
            }
        }
        println!("{label:<24}{outcome:?}");
        tally.record(label, outcome.map(|()| "died".to_owned()));
    }
    tally.finish();
}

async fn run_case(cluster: &mut Cluster, label: &str, attempt: usize) -> Result<(), String> {
    let leader = cluster.wait_for_leader().await;
    // Kill the followers and send a write, so that only the leader has its entry.
    let followers = cluster.others(&leader);
    for name in &followers {
        cluster.kill_daemon(name).await;
    }
    let member = cluster.host(&leader).unwrap().ports.api.address();
    let key = format!("lost-{label}-{attempt}");
    let api = cluster.api.clone();
    let uncommitted_write = tokio::spawn(async move {
        // This request needs no linearizable read, which would fail without a quorum.
        let body = json!({ "role": "viewer" });
        api.request(&member, "POST", "/tokens", Some(&body), Some(&key))
            .await
    });
    // No other member can acknowledge the write, so it times out or reports an unknown outcome.
    // Success would violate invariant I22: nothing is accepted without a quorum.
    let response = tokio::time::timeout(Duration::from_secs(1), uncommitted_write).await;
    if let Ok(Ok(Ok(response))) = response {
        assert!(
            !response.status.is_success(),
            "I22: acknowledged without a quorum: {response:?}"
        );
    }
    // Kill the leader, and let the others elect a new one and commit a different entry.
    cluster.kill_daemon(&leader).await;
    for name in &followers {
        cluster.start_daemon(name).unwrap();
    }
    let key = format!("kept-{label}-{attempt}");
    let body = json!({ "role": "viewer" });
    cluster
        .api
        .post("/tokens", &body, &key, WAIT_TIMEOUT)
        .await?;
    // The former leader must now truncate its log. Crash it there, and then let it recover.
    let directory = cluster.host(&leader).unwrap().directory.clone();
    control::arm(&directory, label, 1);
    cluster.start_daemon(&leader).unwrap();
    let host = cluster.host_mut(&leader).unwrap();
    let crash_result = control::wait_for_crash(host, label, Duration::from_secs(15)).await;
    control::disarm(&directory);
    if crash_result.is_ok() {
        cluster.start_daemon(&leader).unwrap();
    }
    control::wait_until_members_agree(cluster).await;
    crash_result
}
