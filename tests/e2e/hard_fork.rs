//! Tests hard forks: releases that must never run alongside the previous one, so all databases stop
//! before any starts the new binary.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::end::end_all_below;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{HASTE, PATIENCE, typed};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::release::reference_node;
use aegis_updates_testbed::support::wait::wait_until;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Much shorter than the lifetime of any database process.
const LAP: Duration = Duration::from_millis(10);

/// Polls all databases until stopped, and returns each distinct set of versions that responded
/// within one pass.
async fn met(addresses: Vec<String>, stop: CancellationToken) -> BTreeSet<BTreeSet<String>> {
    let mut met = BTreeSet::new();
    while !stop.is_cancelled() {
        let mut at_once = BTreeSet::new();
        for address in &addresses {
            let answer = request("GET", address, "/health", None).await;
            let version = answer.ok().and_then(|answer| {
                let version = answer.json()["version"].as_str()?.to_owned();
                Some(version)
            });
            at_once.extend(version);
        }
        met.insert(at_once);
        sleep(LAP).await;
    }
    met
}

async fn roll(cluster: &Cluster, recipe: Recipe, more: &[&str]) -> std::process::Output {
    let (origin, version) = (cluster.origin.as_ref().unwrap(), recipe.version.clone());
    let release = recipe.mint(&reference_node(), &origin.path(&version)).await;
    let (url, sha256) = (origin.url(&version), release.unwrap().sha256);
    let roll = [
        "--yes",
        "roll",
        "--verify-deadline",
        "5s",
        &version,
        "--url",
        &url,
        "--sha256",
        &sha256,
        "--hard-fork",
    ];
    typed(cluster, "n3", &[&roll, &HASTE[..], more].concat()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn old_and_new_never_run_at_once() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let delegate = ["--in-flight", "delegate"];
    let refused = roll(&cluster, Recipe::sound("1.1.0"), &delegate).await;
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(said.contains("adapter_cannot"), "{said}");
    let addresses = cluster.hosts.iter();
    let addresses = addresses.map(|host| host.ports.database.address().to_string());
    let stop = CancellationToken::new();
    let watching = tokio::spawn(met(addresses.collect(), stop.clone()));

    let rolled = roll(&cluster, Recipe::sound("1.1.0"), &[]).await;
    assert!(rolled.status.success(), "{rolled:?}");

    // n2 never becomes healthy, so all nodes roll back. The versions must not overlap then either.
    let bad = Recipe {
        only_nodes: vec!["n2".to_owned()],
        ..Recipe::faulty("1.2.0", "never-healthy")
    };
    let refused = roll(&cluster, bad, &[]).await;
    assert_eq!(refused.status.code(), Some(11), "{refused:?}");
    stage::all_healthy(&cluster, &observer).await;

    stop.cancel();
    let met = watching.await.unwrap();
    let together: Vec<_> = met.iter().filter(|versions| versions.len() > 1).collect();
    assert!(together.is_empty(), "{together:?} of {met:?}");
    assert!(met.len() >= 3, "{met:?}");
}

/// Simulates a reboot by killing every process of the host and restarting its daemon.
pub async fn reboot(cluster: &mut Cluster, name: &str) {
    let host = cluster.host_mut(name).unwrap();
    host.kill().await.unwrap();
    end_all_below(&host.directory);
    cluster.start_daemon(name).unwrap();
    cluster.answers(name).await.unwrap();
}

/// Freezes n1's old database so that it cannot stop, and meanwhile reboots n2, which has already
/// swapped its binary.
#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_reboots_after_its_swap_waits_for_the_last_old_database() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let frozen = observer.record().running("n1").unwrap().life.pid;
    let hook = json!(["sh", "-c", format!("kill -STOP {frozen}")]);
    let path = cluster.hosts[0].config_path();
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(
        path,
        text.replace("after_drain = []", &format!("after_drain = {hook}")),
    )
    .unwrap();
    let rolled = roll(
        &cluster,
        Recipe::sound("1.1.0"),
        &["--detach", "--in-flight", "abort"],
    )
    .await;
    assert!(rolled.status.success(), "{rolled:?}");
    let address = cluster.hosts[1].ports.database.address().to_string();
    let is_down = async || request("GET", &address, "/health", None).await.is_err();
    wait_until(PATIENCE, "n2 has stopped", is_down).await;
    reboot(&mut cluster, "n2").await;
    // Try to start the binary, as systemd or PM2 would.
    let started = std::process::Command::new(cluster.hosts[1].install_path())
        .arg("--help")
        .output();
    assert_eq!(
        started.unwrap_err().kind(),
        std::io::ErrorKind::PermissionDenied
    );
    assert!(is_down().await);

    stage::signal(frozen, Signal::CONT);
    let ended = typed(&cluster, "n3", &["plan", "watch", "p-1"]).await;
    assert!(ended.status.success(), "{ended:?}");
    stage::all_healthy(&cluster, &observer).await;
}
