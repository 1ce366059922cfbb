//! A release that must never meet the one before: all databases stop before the first one starts it.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::end::end_all_below;
use aegis_updates_testbed::releases::Recipe;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::stage::{self, HASTE, PATIENCE, typed};
use crate::support::http::request;
use crate::support::release::reference_node;
use crate::support::wait::wait_until;

/// Far shorter than any of them lives.
const LAP: Duration = Duration::from_millis(10);

/// The versions that answered a client within one lap, each set once.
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
    let addresses = cluster.hosts.iter();
    let addresses = addresses.map(|host| host.ports.database.address().to_string());
    let stop = CancellationToken::new();
    let watching = tokio::spawn(met(addresses.collect(), stop.clone()));

    let rolled = roll(&cluster, Recipe::sound("1.1.0"), &[]).await;
    assert!(rolled.status.success(), "{rolled:?}");

    // One of them never gets healthy: all go back, and they do not meet either.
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

/// What happens to a host in the middle of it.
#[derive(Clone, Copy, Debug)]
enum Strike {
    /// Everything on it is killed, and its daemon starts again after this time.
    Reboot(Duration),
    /// Its daemon neither hears nor says anything for this time; its database is as it was.
    CutOff(Duration),
}

async fn strike(cluster: &mut Cluster, name: &str, strike: Strike) {
    let host = cluster.host_mut(name).unwrap();
    match strike {
        Strike::Reboot(away) => {
            let directory = host.directory.clone();
            host.kill().await.unwrap();
            end_all_below(&directory);
            sleep(away).await;
            cluster.start_daemon(name).unwrap();
            cluster.answers(name).await.unwrap();
        }
        Strike::CutOff(away) => {
            let daemon = Pid::from_raw(host.daemon_pid().unwrap().cast_signed()).unwrap();
            kill_process(daemon, Signal::STOP).unwrap();
            sleep(away).await;
            kill_process(daemon, Signal::CONT).unwrap();
        }
    }
}

/// Whether the new one runs everywhere in the end or the old one, they have never met. Nor on the way back.
#[tokio::test(flavor = "multi_thread")]
async fn nor_do_they_where_a_host_reboots_or_is_cut_off() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let hosts = cluster.hosts.iter();
    let addresses: Vec<_> = hosts
        .map(|host| host.ports.database.address().to_string())
        .collect();
    let stop = CancellationToken::new();
    let watching = tokio::spawn(met(addresses.clone(), stop.clone()));
    let strikes = [
        Strike::Reboot(Duration::from_millis(100)),
        Strike::CutOff(Duration::from_secs(4)),
        Strike::Reboot(Duration::from_secs(4)),
    ];
    for (number, fault) in strikes.into_iter().enumerate() {
        let recipe = Recipe::sound(&format!("1.{}.0", number + 1));
        let rolled = roll(&cluster, recipe, &["--detach"]).await;
        assert!(rolled.status.success(), "{rolled:?}");
        wait_until(PATIENCE, "a database is down", async || {
            for address in &addresses {
                if request("GET", address, "/health", None).await.is_err() {
                    return true;
                }
            }
            false
        })
        .await;
        strike(&mut cluster, "n2", fault).await;
        let plan = format!("p-{}", number + 1);
        let ended = typed(&cluster, "n3", &["plan", "watch", &plan]).await;
        println!("{fault:?}: {:?}", ended.status.code());
        assert!(matches!(ended.status.code(), Some(0 | 11)), "{ended:?}");
        stage::all_healthy(&cluster, &observer).await;
    }
    let back = ["--yes", "rollback"];
    let back = typed(&cluster, "n1", &back).await;
    assert!(back.status.success(), "{back:?}");
    stop.cancel();
    let met = watching.await.unwrap();
    println!("{met:?}");
    let last = request("GET", &addresses[0], "/health", None)
        .await
        .unwrap();
    assert_eq!(last.json()["version"], "1.2.0");
    let together: Vec<_> = met.iter().filter(|versions| versions.len() > 1).collect();
    assert!(together.is_empty(), "{together:?} of {met:?}");
}

/// The old database of n1 is frozen, so its stop takes as long as this test likes. Meanwhile n2 has swapped, and reboots.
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
    strike(&mut cluster, "n2", Strike::Reboot(Duration::ZERO)).await;
    // As systemd or PM2 would.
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

/// A client that works on in its session, until it is told to stop: the newest that was acknowledged.
async fn works(path: String, address: String, stop: CancellationToken) -> u64 {
    let mut acknowledged = 0;
    for number in 1.. {
        if stop.is_cancelled() {
            break;
        }
        let answer = request("PUT", &address, &path, Some(&json!(number))).await;
        if answer.is_ok_and(|answer| answer.status == 200) {
            acknowledged = number;
        }
        sleep(LAP).await;
    }
    acknowledged
}

/// Of 21 sessions each goes on where it was, on the new release, or ends with a word that says so.
#[tokio::test(flavor = "multi_thread")]
async fn what_clients_have_under_way_is_delegated_or_cut_off() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let delegate = ["--in-flight", "delegate"];
    let refused = roll(&cluster, Recipe::sound("1.1.0"), &delegate).await;
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(said.contains("adapter_cannot"), "{said}");

    stage::configure(&mut cluster, "adapter = \"aegis\"", |host| {
        let at = format!("http://{}", host.ports.database.address());
        format!(
            "adapter = \"http\"\nhttp = {{ health = {{ url = \"{at}/health\" }}, \
             delegate = {{ url = \"{at}/sessions\", method = \"POST\" }} }}"
        )
    })
    .await;
    let hosts = cluster.hosts.iter();
    let addresses = hosts.map(|host| host.ports.database.address().to_string());
    let sessions = addresses.flat_map(|address| {
        (0..7).map(move |number| (format!("/sessions/s-{number}"), address.clone()))
    });
    let sessions: Vec<(String, String)> = sessions.collect();
    let stop = CancellationToken::new();
    let clients = sessions.iter().cloned();
    let clients = clients.map(|(path, address)| tokio::spawn(works(path, address, stop.clone())));
    let clients: Vec<_> = clients.collect();

    let rolled = roll(&cluster, Recipe::sound("1.1.0"), &delegate).await;
    assert!(rolled.status.success(), "{rolled:?}");
    stop.cancel();
    for ((path, address), client) in sessions.iter().zip(clients) {
        let acknowledged = client.await.unwrap();
        let read = request("GET", address, path, None).await.unwrap();
        assert_eq!(read.json()["work"], json!(acknowledged), "{path}");
    }

    let abort = ["--in-flight", "abort"];
    let rolled = roll(&cluster, Recipe::sound("1.2.0"), &abort).await;
    assert!(rolled.status.success(), "{rolled:?}");
    for (path, address) in &sessions {
        let read = request("GET", address, path, None).await.unwrap();
        assert_eq!(
            (read.status, &read.json()["code"]),
            (410, &json!("session_aborted"))
        );
    }
    drop(observer);
}
