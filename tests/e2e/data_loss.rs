//! Tests the data checks, which compare a database's contents before and after a release starts.
//! They run in a rehearsal, after the real restart, and before a rollback.
//!
//! The releases are builds of the reference node, a small test database, that lose data in
//! different ways. Other tests share `assert_output` and the exit codes.

use std::fs;
use std::path::PathBuf;
use std::process::Output;
use std::sync::Arc;

use aegis_updates_host_database::store_paths;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli, run_plan};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::prerequisites::require_firewall;
use aegis_updates_testbed::support::programs::{assert_contains, words};
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::json;

const DOCUMENTS: &str = "a\nb\nc\n";

/// Starts a cluster in which every database holds `DOCUMENTS`.
pub async fn cluster() -> Cluster {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    for path in document_paths(&cluster) {
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::write(path, DOCUMENTS).unwrap();
    }
    cluster
}

fn document_paths(cluster: &Cluster) -> Vec<PathBuf> {
    let hosts = cluster.hosts.iter();
    hosts
        .map(|host| host.database_dir().join("documents/items"))
        .collect()
}

async fn ready_status(cluster: &Cluster, host: usize) -> u16 {
    let probes = cluster.hosts[host].ports.probes.address();
    let response = request("GET", &probes, "/ready", None).await;
    response.unwrap().status
}

fn read_documents(cluster: &Cluster) -> Vec<String> {
    document_paths(cluster)
        .iter()
        .map(|path| fs::read_to_string(path).unwrap())
        .collect()
}

/// Rolls out a release with this fault. Each call needs a new version.
async fn roll(cluster: &Cluster, version: &str, fault: &str, flags: &[&str]) -> Output {
    stage::roll(cluster, "n1", &Recipe::faulty(version, fault), flags).await
}

/// Rolls out a release whose documents the running one cannot read, and accepts that risk.
async fn roll_format_change(cluster: &Cluster, version: &str) {
    let paused = roll(cluster, version, "compresses-documents", &[]).await;
    assert_output(&paused, NEEDS_OPERATOR, &["a rollback would lose data"]);
    assert_output(&run_cli(cluster, "n1", &["plan", "resume"]).await, 0, &[]);
}

/// Asserts the exit code, and that the output has these phrases regardless of line breaks.
#[track_caller]
pub fn assert_output(output: &Output, code: i32, phrases: &[&str]) {
    let text = String::from_utf8_lossy(&[&output.stderr[..], &output.stdout].concat()).into_owned();
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert_contains(&words(output), phrases);
}

// Exit codes of the CLI.
pub const FAILED: i32 = 10;
pub const ROLLED_BACK: i32 = 11;
pub const NEEDS_OPERATOR: i32 = 13;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn rehearsal_refuses_bad_releases_before_any_drain() {
    require_firewall();
    let cluster = cluster().await;
    // Each case is a version, its fault, and phrases that the output must contain.
    let cases = [
        (
            "1.1.0",
            "loses-documents",
            ["documents: 1 of 3 (items)", "add --accept-loss documents"],
        ),
        (
            "1.2.0",
            "crash-at-start",
            ["exited (signal: 6", "crashing at start"],
        ),
        (
            "1.3.0",
            "data-routes-fail",
            ["reports healthy but serves no data", "503"],
        ),
    ];
    for (version, fault, phrases) in cases {
        assert_output(&roll(&cluster, version, fault, &[]).await, FAILED, &phrases);
    }
    // A preview can also rehearse, and warns if a rollback would lose data.
    let recipe = Recipe::faulty("1.4.0", "compresses-documents");
    let (release, url) = cluster.publish(&recipe, "1.4.0").await.unwrap();
    let preview = release.arguments(&["plan", "preview", "--rehearse", "--yes"], &url, &[]);
    let previewed = run_plan(&cluster, "n1", &preview).await;
    assert_output(
        &previewed,
        0,
        &["no node was restarted", "a rollback would lose"],
    );

    wait_for(WAIT_TIMEOUT, "n1 reports its rehearsal", async || {
        let shown = run_cli(&cluster, "n1", &["-o", "json", "node", "show", "n1"]).await;
        String::from_utf8_lossy(&shown.stdout)
            .contains("passed for binary")
            .then_some(())
    })
    .await;

    // No live data has changed, and no node was drained.
    assert_eq!(read_documents(&cluster), [DOCUMENTS; 3]);
    for host in &cluster.hosts {
        let log = fs::read_to_string(host.daemon_log()).unwrap();
        assert!(log.contains(r#""act":"rehearse""#) && !log.contains(r#""act":"drain""#));
    }
    // The roll succeeds once the operator accepts the loss.
    let flags = ["--accept-loss", "documents"];
    let accepted = roll(&cluster, "1.5.0", "loses-documents", &flags).await;
    assert_output(&accepted, 0, &["accepted loss of documents: 1 of 3"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn node_that_lost_data_stays_drained_until_restored() {
    require_firewall();
    let cluster = cluster().await;
    // Without a rehearsal, the check after the restart finds the problem and rolls back.
    let skip = ["--skip-rehearsal"];
    let failing = roll(&cluster, "1.1.0", "data-routes-fail", &skip).await;
    assert_output(
        &failing,
        ROLLED_BACK,
        &["data is missing after the restart", "rehearsal was skipped"],
    );

    // With `--on-node-failure pause`, the damaged node stays out of rotation.
    let pause_flags = ["--skip-rehearsal", "--on-node-failure", "pause"];
    let paused = roll(&cluster, "1.2.0", "loses-documents", &pause_flags).await;
    assert_output(&paused, NEEDS_OPERATOR, &["documents: 1 of 3"]);
    let damaged = read_documents(&cluster)
        .iter()
        .position(|text| text != DOCUMENTS)
        .unwrap();
    // A node that failed for another reason returns to rotation after 15 healthy seconds.
    tokio::time::sleep(std::time::Duration::from_secs(17)).await;
    assert_eq!(ready_status(&cluster, damaged).await, 503);

    let restored = run_cli(&cluster, "n1", &["--yes", "rollback"]).await;
    assert_output(&restored, 0, &["restored documents from copy c-"]);
    assert_eq!(read_documents(&cluster), [DOCUMENTS; 3]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn loss_after_a_restart_needs_explicit_acceptance() {
    require_firewall();
    let cluster = cluster().await;
    let flags = [
        "--nodes",
        "n2",
        "--skip-rehearsal",
        "--on-node-failure",
        "pause",
    ];
    let paused = roll(&cluster, "1.1.0", "loses-documents", &flags).await;
    assert_output(&paused, NEEDS_OPERATOR, &["data is missing"]);
    // A plan with a failed node would pause again, so resuming it is not suggested.
    let next = &cluster.get("/status/p-1").await["plan"]["next"];
    assert_eq!(next[0], "explain p-1", "{next}");
    let explained = run_cli(&cluster, "n1", &["explain", "p-1"]).await;
    assert_output(&explained, 0, &["node retry n2"]);
    assert_output(
        &run_cli(&cluster, "n1", &["--yes", "plan", "cancel", "p-1"]).await,
        0,
        &[],
    );

    // A restart of the damaged node fails until the loss is accepted.
    let restart = ["--yes", "restart", "--nodes", "n2", "--skip-rehearsal"];
    assert_output(
        &run_plan(&cluster, "n1", &restart).await,
        FAILED,
        &["--accept-loss documents"],
    );
    let restart_accepting_loss = [&restart[..], &["--accept-loss", "documents"]].concat();
    assert_output(
        &run_plan(&cluster, "n1", &restart_accepting_loss).await,
        0,
        &[],
    );
    assert_eq!(ready_status(&cluster, 1).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn rollback_detects_a_change_that_keeps_the_count() {
    require_firewall();
    let cluster = cluster().await;
    // The new release changes the documents' format, so a rollback must restore the old copy. That
    // would discard the edit on n2.
    roll_format_change(&cluster, "1.1.0").await;
    let edited = read_documents(&cluster)[1].replace("b\n", "edited\n");
    fs::write(&document_paths(&cluster)[1], &edited).unwrap();

    let refused = run_cli(&cluster, "n1", &["--yes", "rollback"]).await;
    assert_output(
        &refused,
        NEEDS_OPERATOR,
        &[
            "on n2: the rollback would lose data",
            "Last update: 1.0.0 → 1.1.0",
            "add --accept-loss documents",
            "rollback p-1 --accept-loss documents --accept-loss-on n2",
        ],
    );
    let accept_on = async |node: &str| {
        let consent = ["--accept-loss", "documents", "--accept-loss-on", node];
        run_cli(
            &cluster,
            "n1",
            &[&["--yes", "rollback"], &consent[..]].concat(),
        )
        .await
    };
    assert_output(
        &accept_on("n3").await,
        NEEDS_OPERATOR,
        &["on n2: the rollback would lose data", "applied only to n3"],
    );
    let typo = [
        "rollback",
        "--accept-loss",
        "documents",
        "--accept-loss-on",
        "n2,typo",
    ];
    let rejected = run_cli(&cluster, "n1", &typo).await;
    let message = String::from_utf8_lossy(&rejected.stderr);
    assert!(
        message.contains("node typo is not part of plan p-1"),
        "{message}"
    );
    let accepted = accept_on("n2").await;
    assert_output(
        &accepted,
        0,
        &["Data on n2:", "- accepted loss of changes to documents"],
    );
    assert_eq!(read_documents(&cluster), [DOCUMENTS; 3]);
    // The discarded data is kept as the next copy, which an operator can bring back or delete.
    let newer =
        store_paths(&cluster.hosts[1].database_dir()).unwrap()[0].join("c-2/documents/items");
    assert_eq!(fs::read_to_string(&newer).unwrap(), edited);
    let run = async |words: &[&str]| run_cli(&cluster, "n1", &[&["--yes"], words].concat()).await;
    assert_output(
        &run(&["node", "copies", "n2"]).await,
        0,
        &["c-2", "replaced"],
    );
    roll_format_change(&cluster, "1.2.0").await;
    let restore = [
        "restart",
        "--nodes",
        "n2",
        "--restore-copy",
        "c-2",
        "--accept-loss",
        "documents",
    ];
    let restored = run(&[&restore[..], &FAST_ROLL_FLAGS].concat()).await;
    assert_output(&restored, 0, &["restored documents from copy c-2"]);
    assert_eq!(read_documents(&cluster)[1], edited);
    assert_output(&run(&["node", "delete-copy", "n2", "c-2"]).await, 0, &[]);
    assert!(!newer.exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nft: cargo xtask test --real"]
async fn deletes_that_bypass_the_balancer_cause_no_alarm() {
    require_firewall();
    let cluster = cluster().await;
    let addresses: Arc<Vec<String>> = Arc::new(cluster.databases().into_values().collect());
    // Write 800 keys to each database, then delete keys directly throughout a healthy roll.
    for address in addresses.iter() {
        for key in 0..800 {
            let body = json!({ "key": key.to_string(), "value": key });
            wait_for(WAIT_TIMEOUT, "a write succeeds", async || {
                request("POST", address, "/api/v1/kv/keys", Some(&body))
                    .await
                    .ok()
            })
            .await;
        }
    }
    let delete_task = tokio::spawn(async move {
        for key in 0..790 {
            for address in addresses.iter() {
                // The request fails while that node restarts.
                let _ = request("DELETE", address, &format!("/api/v1/kv/keys/{key}"), None).await;
            }
            tokio::time::sleep(std::time::Duration::from_millis(80)).await;
        }
    });
    assert_output(&roll(&cluster, "1.1.0", "none", &[]).await, 0, &[]);
    assert!(
        !delete_task.is_finished(),
        "the deletes ended before the roll"
    );
    delete_task.abort();
}
