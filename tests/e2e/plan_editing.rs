//! Tests the commands that correct a plan: `plan edit` and `plan supersede`. Also tests
//! `scope cutover` and `scope rollback`, which update and roll back a scope.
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

/// The `scope` subcommands find the scope's plan, and affect no node outside the scope.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn scope_cutover_and_rollback_by_name() {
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
    let cutover = ["--yes", "scope", "cutover", "search"];
    run_cli_ok(&cluster, "n1", &[&cutover[..], &release_args].concat()).await;
    assert_scope_version("1.1.0").await;
    let (_, text) = run_and_capture(&cluster, &["scope", "partitions", "search"]).await;
    assert_contains(&text, &["no outage of more than", "during p-1"]);
    let rollback = ["--yes", "scope", "rollback", "search"];
    run_cli_ok(&cluster, "n3", &rollback).await;
    assert_scope_version("1.0.0").await;

    // Roll n1 and n2 by label. Rolling back the scope is then rejected, because that plan includes
    // a node outside it.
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
    let (code, text) = run_and_capture(&cluster, &rollback).await;
    assert!(code == 3 && text.contains("also includes n1\n"), "{text}");
    let (_, text) = run_and_capture(&cluster, &["plan", "diff", "p-1", "p-3"]).await;
    assert_eq!(text.lines().count(), 2, "{text}");
    assert_contains(&text, &["n2 → n1, n2"]);
}

/// The new plan keeps the single node and the short deadlines of the plan that it replaces.
#[tokio::test(flavor = "multi_thread")]
async fn superseding_plan_inherits_nodes_and_deadlines() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    stage::wait_all_healthy(&cluster, &observer).await;
    let (release, url) = cluster.publish_healthy("1.1.0", "server").await;
    // Create a plan with a wrong digest.
    let wrong_digest = "ab".repeat(32);
    let create = ["plan", "create", "1.1.0", "--url", &url, "--nodes", "n2"];
    let create = [&create[..], &["--sha256", &wrong_digest]].concat();
    run_plan_ok(&cluster, "n1", &create).await;
    run_cli_ok(&cluster, "n1", &["scope", "set", "search", "--nodes", "n2"]).await;
    // `scope approve` finds the pending plan and asks for confirmation.
    let (_, text) =
        run_and_capture(&cluster, &["scope", "approve", "search", "--key", "none"]).await;
    assert_contains(&text, &["p-1, created by ", "Approve this plan?"]);
    // The replacement differs only in its digest.
    let supersede = ["--yes", "plan", "supersede", "p-1", "1.1.0", "--url", &url];
    let supersede = [&supersede[..], &["--sha256", &release.sha256]].concat();
    run_cli_ok(&cluster, "n1", &supersede).await;
    let (_, text) = run_and_capture(&cluster, &["plan", "diff", "p-1", "p-2", "-o", "name"]).await;
    assert_eq!(text, "sha256\n");
    let first = cluster.get("/plans/p-1").await;
    assert_eq!(first["plan"]["status"], "Cancelled");
    // Unlike the HTTP route, the CLI accepts a plan that has ended, so the command can be repeated.
    run_cli_ok(&cluster, "n1", &supersede).await;
}
