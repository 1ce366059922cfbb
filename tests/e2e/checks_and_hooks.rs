//! Tests the checks and hooks in a host's configuration during a roll. A failing check rolls the
//! release back, and a check without a result blocks the roll. Hooks run when a node is drained and
//! when it returns to rotation. A named hook runs only if the plan selects it.

use std::fs;
use std::path::Path;
use std::process::Output;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::programs::assert_contains;
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::json;

use crate::signed_releases::{summary, versions};

/// A hook that appends one line per call to the file `heard`. The test substitutes the event for
/// `WHAT` and the cluster's directory for `DIRECTORY`.
const HOOK: &str = r#"["/bin/sh", "-c", "echo $NODE WHAT >> DIRECTORY/heard"]"#;

/// How long the roll must stay blocked. Longer than the soak plus the health grace period, after
/// which a failing check would have rolled the node back.
const MIN_BLOCKED_MS: u64 = 6_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn checks_gate_the_roll_and_hooks_run_per_node() {
    let mut cluster = stage::cluster().await;
    let directory = cluster.directory().display().to_string();
    // The test's web server (the origin) stands in for Prometheus by serving a file as the query
    // response.
    let origin = cluster.origin.as_ref().unwrap();
    let (prometheus, response_file) = (origin.url(""), origin.path("api/v1/query"));
    let hook = |what| HOOK.replace("WHAT", what).replace("DIRECTORY", &directory);
    let empty_hooks = "[hooks]\nafter_drain = []\nafter_undrain = []";
    // Replace the empty hooks with four that log their calls, and add two checks: a Prometheus
    // query, and a command that fails while the file `complaint` exists.
    stage::configure(&mut cluster, empty_hooks, |_| {
        let orders = format!("prometheus = \"{prometheus}\"\nquery = \"orders_failed\"\nmost = 0");
        let smoke = format!(
            r#"command = ["/bin/sh", "-c", "cat {directory}/complaint && exit 1; exit 0"]"#
        );
        let hooks = format!(
            "after_drain = {}\nafter_undrain = {}\n[hooks.named.migrate]\nbefore = {}\nafter = {}",
            hook("drained"),
            hook("rejoined"),
            hook("before"),
            hook("after")
        );
        format!("[checks.orders]\n{orders}\n[checks.smoke]\n{smoke}\n\n[hooks]\n{hooks}")
    })
    .await;
    let observer = stage::observe(&cluster).await;
    let (hook_log, failure_file) = (
        format!("{directory}/heard"),
        format!("{directory}/complaint"),
    );
    let hook_count = |what: &str| {
        let hook_log = fs::read_to_string(&hook_log).unwrap();
        hook_log.lines().filter(|line| line.ends_with(what)).count()
    };

    // The command check fails, so the release is rolled back.
    write_query_response(&response_file, &["0"]);
    fs::write(&failure_file, "orders fail\n").unwrap();
    let failed_roll = roll(&cluster, "1.1.0", &[]).await;
    let stdout = String::from_utf8_lossy(&failed_roll.stdout);
    // Exit code 11: the update was rolled back.
    assert_eq!(failed_roll.status.code(), Some(11), "{failed_roll:?}");
    assert_contains(&stdout, &["smoke"]);
    let stderr = String::from_utf8_lossy(&failed_roll.stderr);
    assert_contains(&stderr, &["orders fail"]);
    stage::wait_all_healthy(&cluster, &observer).await;
    // One node was drained twice: for its update and for its rollback.
    assert_eq!(["drained", "before", "rejoined"].map(hook_count), [2, 0, 2]);

    // The query returns no data, which blocks the next roll until it returns a value.
    write_query_response(&response_file, &[]);
    fs::remove_file(&failure_file).unwrap();
    fs::write(&hook_log, "").unwrap();
    let unblock = async {
        assert_roll_blocked(&cluster).await;
        write_query_response(&response_file, &["0"]);
    };
    let (output, ()) = tokio::join!(roll(&cluster, "1.2.0", &["--hook", "migrate"]), unblock);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(
        ["drained", "before", "after", "rejoined"].map(hook_count),
        [3; 4]
    );
}

/// Writes a Prometheus query response with these sample values.
fn write_query_response(file: &Path, values: &[&str]) {
    let rows = values
        .iter()
        .map(|value| json!({ "metric": {}, "value": [1.0, value] }));
    let data = json!({ "resultType": "vector", "result": rows.collect::<Vec<_>>() });
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(
        file,
        json!({ "status": "success", "data": data }).to_string(),
    )
    .unwrap();
}

async fn roll(cluster: &Cluster, version: &str, flags: &[&str]) -> Output {
    let flags = [&["--health-grace", "3s"], flags].concat();
    stage::roll(cluster, "n1", &Recipe::healthy(version), &flags).await
}

/// Asserts that only the first node runs the release, and that the summary reports why the roll is
/// blocked.
async fn assert_roll_blocked(cluster: &Cluster) {
    let blocked_summary = wait_for(
        WAIT_TIMEOUT,
        "a node is waiting for a check result",
        async || {
            let summary = summary(cluster).await;
            let is_blocked = summary["nodes"].as_array()?.iter().any(|node| {
                let activity = node["doing"].as_str().unwrap_or_default();
                activity.contains("check orders returned no result")
                    && node["for_ms"].as_u64() > Some(MIN_BLOCKED_MS)
            });
            is_blocked.then_some(summary)
        },
    );
    let blocked_summary = blocked_summary.await;
    let mut running_versions = versions(&blocked_summary);
    running_versions.sort_unstable();
    assert_eq!(
        running_versions,
        ["1.0.0", "1.0.0", "1.2.0"],
        "{blocked_summary}"
    );
    assert!(
        blocked_summary["waits"]
            .to_string()
            .contains("the query returned no data"),
        "{blocked_summary}"
    );
}
