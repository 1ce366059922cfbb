//! Tests the commands that correct and compare plans, `plan edit` and `plan diff`, and the roll and
//! rollback of a scope.
//!
//! Plans are numbered from `p-1`. Exit code 3 means that the request was rejected.

use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{
    FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli, run_cli_ok, run_plan_ok,
};
use aegis_updates_testbed::support::programs::assert_contains;
use aegis_updates_testbed::support::wait::wait_until;

use crate::roll_tracker::assert_all_run;

/// Runs the CLI on n2, and returns the exit code and all output.
async fn run_and_capture(cluster: &Cluster, arguments: &[&str]) -> (i32, String) {
    let output = run_cli(cluster, "n2", arguments).await;
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    println!("$ aegis-updates {}\n{text}", arguments.join(" "));
    (output.status.code().unwrap(), text)
}

/// The origin accepts connections but never responds, so the plan's URL is edited, first with a
/// typo and then to a mirror.
#[tokio::test(flavor = "multi_thread")]
async fn plan_edit_switches_hung_download_to_mirror() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let (release, url) = cluster.publish_healthy("1.1.0", "hangs").await;
    let origin = cluster.origin.as_ref().unwrap();
    std::fs::copy(origin.path("hangs"), origin.path("mirror")).unwrap();
    let create = release.arguments(&["plan", "create"], &url, &[]);
    run_plan_ok(&cluster, "n1", &create).await;
    origin.block_downloads(Some("hangs"));
    run_cli_ok(&cluster, "n1", &["plan", "execute", "p-1"]).await;
    wait_until(WAIT_TIMEOUT, "every node is downloading", async || {
        let response = cluster.get("/plans/p-1").await;
        let nodes = &response["plan"]["node_statuses"];
        ["n1", "n2", "n3"]
            .iter()
            .all(|node| nodes[node] == "Staging")
    })
    .await;

    let (code, text) =
        run_and_capture(&cluster, &["plan", "edit", "--url", &origin.url("miror")]).await;
    assert!(code == 3 && text.contains("404"), "{text}");
    let (code, text) =
        run_and_capture(&cluster, &["plan", "edit", "--url", &origin.url("mirror")]).await;
    assert_eq!(code, 0, "{text}");
    // The timeout must be under 15 s, after which the hosts would abandon the first URL anyway.
    let has_staged = async || {
        let response = cluster.get("/plans/p-1").await;
        response["plan"]["node_statuses"]["n1"] != "Staging"
    };
    wait_until(
        Duration::from_secs(10),
        "n1 has downloaded the release",
        has_staged,
    )
    .await;
    let (code, text) = run_and_capture(&cluster, &["watch", "p-1", "--timeout", "1m"]).await;
    assert_eq!(code, 0, "{text}");
    assert_all_run(&cluster, &observer, &release).await;
    let (_, text) = run_and_capture(&cluster, &["plan", "diff", "p-1"]).await;
    assert!(
        text.contains("/mirror") && !text.contains("miror"),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn scope_is_rolled_and_rolled_back() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    stage::wait_all_healthy(&cluster, &observer).await;
    let (release, url) = cluster.publish_healthy("1.1.0", "server").await;
    let release_args = release.arguments(&[], &url, &FAST_ROLL_FLAGS);
    let assert_scope_version = async |version: &str| {
        let (_, text) = run_and_capture(&cluster, &["scope", "show", "search", "-o", "json"]).await;
        let response: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(response["versions"], serde_json::json!([version]));
    };
    run_cli_ok(&cluster, "n1", &["scope", "set", "search", "--nodes", "n2"]).await;
    let roll = ["--yes", "roll", "--scope", "search"];
    run_cli_ok(&cluster, "n1", &[&roll[..], &release_args].concat()).await;
    assert_scope_version("1.1.0").await;
    let (_, text) = run_and_capture(&cluster, &["scope", "partitions", "search"]).await;
    assert_contains(&text, &["no outage of more than", "during p-1"]);
    run_cli_ok(&cluster, "n3", &["--yes", "rollback", "p-1"]).await;
    assert_scope_version("1.0.0").await;

    // Roll n1 and n2 by label.
    for node in ["n1", "n2"] {
        run_cli_ok(&cluster, "n1", &["node", "label", node, "rack=a"]).await;
    }
    let roll_by_label = ["--yes", "roll", "--labels", "rack=a"];
    run_cli_ok(
        &cluster,
        "n1",
        &[&roll_by_label[..], &release_args].concat(),
    )
    .await;
    let (_, text) = run_and_capture(&cluster, &["plan", "diff", "p-1", "p-3"]).await;
    assert_eq!(text.lines().count(), 2, "{text}");
    assert_contains(&text, &["n2 → n1, n2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_plans_are_reviewed_and_compared() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    stage::wait_all_healthy(&cluster, &observer).await;
    let (release, url) = cluster.publish_healthy("1.1.0", "server").await;
    // Create two plans that differ only in their digest.
    let wrong_digest = "ab".repeat(32);
    let create = ["plan", "create", "1.1.0", "--url", &url, "--nodes", "n2"];
    for digest in [&wrong_digest, &release.sha256] {
        run_plan_ok(
            &cluster,
            "n1",
            &[&create[..], &["--sha256", digest]].concat(),
        )
        .await;
    }
    let (_, text) = run_and_capture(&cluster, &["plan", "approve", "p-1", "--key", "none"]).await;
    assert_contains(&text, &["p-1, created by ", "Approve this plan?"]);
    let (_, text) = run_and_capture(&cluster, &["plan", "diff", "p-1", "p-2", "-o", "name"]).await;
    assert_eq!(text, "sha256\n");
}
