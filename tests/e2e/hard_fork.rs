//! Tests hard forks: releases that must never run alongside the previous one, so all databases stop
//! before any starts the new binary.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::programs::assert_prints;
use aegis_updates_testbed::support::wait::wait_until;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Much shorter than the lifetime of any database process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls all databases until stopped, and returns each distinct set of versions that responded
/// within one pass.
async fn poll_versions(
    addresses: Vec<String>,
    stop: CancellationToken,
) -> BTreeSet<BTreeSet<String>> {
    let mut version_sets = BTreeSet::new();
    while !stop.is_cancelled() {
        let mut versions_in_pass = BTreeSet::new();
        for address in &addresses {
            let response = request("GET", address, "/health", None).await;
            let version = response.ok().and_then(|response| {
                let version = response.json()["version"].as_str()?.to_owned();
                Some(version)
            });
            versions_in_pass.extend(version);
        }
        version_sets.insert(versions_in_pass);
        sleep(POLL_INTERVAL).await;
    }
    version_sets
}

/// Publishes the release, and rolls it out as a hard fork.
async fn roll(cluster: &Cluster, recipe: Recipe, extra_flags: &[&str]) -> std::process::Output {
    let flags = [&["--verify-deadline", "5s", "--hard-fork"], extra_flags].concat();
    stage::roll(cluster, "n3", &recipe, &flags).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn old_and_new_versions_never_overlap() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let delegate = ["--in-flight", "delegate"];
    // The Aegis adapter cannot hand sessions over to the new release, so the preview fails.
    let refused = roll(&cluster, Recipe::healthy("1.1.0"), &delegate).await;
    assert_prints(&refused.stderr, &["cannot be rolled now", "adapter_cannot"]);
    let addresses = cluster.hosts.iter();
    let addresses = addresses.map(|host| host.ports.database.address().to_string());
    let stop = CancellationToken::new();
    let poller = tokio::spawn(poll_versions(addresses.collect(), stop.clone()));

    let rolled = roll(&cluster, Recipe::healthy("1.1.0"), &[]).await;
    assert!(rolled.status.success(), "{rolled:?}");

    // n2 never becomes healthy, so all nodes roll back. The versions must not overlap then either.
    let bad = Recipe {
        only_nodes: vec!["n2".to_owned()],
        ..Recipe::faulty("1.2.0", "never-healthy")
    };
    let refused = roll(&cluster, bad, &[]).await;
    // Exit code 11: the update was rolled back.
    assert_eq!(refused.status.code(), Some(11), "{refused:?}");
    stage::wait_all_healthy(&cluster, &observer).await;

    stop.cancel();
    let version_sets = poller.await.unwrap();
    let overlaps: Vec<_> = version_sets
        .iter()
        .filter(|versions| versions.len() > 1)
        .collect();
    assert!(overlaps.is_empty(), "{overlaps:?} of {version_sets:?}");
    // At least the old version, the new version, and no version while all were stopped.
    assert!(version_sets.len() >= 3, "{version_sets:?}");
}

/// Simulates a reboot by killing every process of the host and restarting its daemon.
pub async fn reboot(cluster: &mut Cluster, name: &str) {
    let host = cluster.host_mut(name).unwrap();
    host.kill().await.unwrap();
    kill_processes_under(&host.directory);
    cluster.start_and_wait(name).await;
}

/// Freezes n1's old database so that it cannot stop, and meanwhile reboots n2, which has already
/// swapped its binary.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn rebooted_host_waits_until_all_old_databases_stop() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    // n1's drain hook freezes its database.
    let frozen_pid = observer.observations().running("n1").unwrap().instance.pid;
    let hook = json!(["sh", "-c", format!("kill -STOP {frozen_pid}")]);
    cluster.hosts[0].edit_config("after_drain = []", &format!("after_drain = {hook}"));
    let rolled = roll(
        &cluster,
        Recipe::healthy("1.1.0"),
        &["--detach", "--in-flight", "abort"],
    )
    .await;
    assert!(rolled.status.success(), "{rolled:?}");
    let address = cluster.hosts[1].ports.database.address().to_string();
    let is_down = async || request("GET", &address, "/health", None).await.is_err();
    wait_until(WAIT_TIMEOUT, "n2 has stopped", is_down).await;
    reboot(&mut cluster, "n2").await;
    // Try to start the binary, as systemd or PM2 would. It must not be executable while an old
    // database still runs.
    let started = std::process::Command::new(cluster.hosts[1].install_path())
        .arg("--help")
        .output();
    assert_eq!(
        started.unwrap_err().kind(),
        std::io::ErrorKind::PermissionDenied
    );
    assert!(is_down().await);

    // Once n1's database can stop, the plan completes.
    stage::signal(frozen_pid, Signal::CONT);
    let watch_output = run_cli(&cluster, "n3", &["watch", "p-1"]).await;
    assert!(watch_output.status.success(), "{watch_output:?}");
    stage::wait_all_healthy(&cluster, &observer).await;
}
