//! Tests a typical week of operations through the CLI, on three real daemons behind HAProxy and
//! under client traffic: a hold, host maintenance, rolls (rolling updates) of good and bad
//! releases, database and daemon restarts, and an update window. No request may fail, and the
//! journal and the notifications must report what happened.

use std::fs;
use std::path::Path;
use std::time::Duration;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::haproxy::Haproxy;
use aegis_updates_testbed::load::{self, Outcome};
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::scenario_run::start_load;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use serde_json::Value;

use crate::maintenance::{database_process, reboot_n2, restart_with_new_settings};
use crate::monitoring::Prometheus;
use crate::roll_tracker::NAMES;
use crate::signed_releases::{summary, trust_releases, versions};
use crate::signed_repository::SignedRepository;

/// How often HAProxy asks each daemon whether its database is ready. Much shorter than the time
/// that a drain waits for the balancer.
const AGENT_CHECK_INTERVAL: Millis = Millis(250);
/// Time for an update with the default waits, plus up to a minute until its window opens.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(600);
const MINUTE_MS: u64 = 60_000;

// Exit codes of the CLI.
const DONE: i32 = 0;
const REFUSED: i32 = 3;
const ROLLED_BACK: i32 = 11;
const NEEDS_OPERATOR: i32 = 13;

/// The expected notifications, in order. `p-1` and so on are plan IDs.
const EXPECTED_NOTIFICATIONS: [&str; 15] = [
    "the drain of n2 (p-1) started",
    "the drain of n2 (p-1) completed",
    "the roll to 1.1.0 (p-2) started",
    "the roll to 1.1.0 (p-2) is rolling back",
    "the roll to 1.1.0 (p-2) was rolled back",
    "the roll to 1.2.0 (p-3) started",
    "the roll to 1.2.0 (p-3) paused",
    "the roll to 1.2.0 (p-3) completed",
    "the roll to 1.3.0 (p-4) started",
    "the roll to 1.3.0 (p-4) is rolling back",
    "the roll to 1.3.0 (p-4) was rolled back",
    "the restart of n1, n2, n3 (p-5) started",
    "the restart of n1, n2, n3 (p-5) completed",
    "the roll to 1.4.0 (p-6) started",
    "the roll to 1.4.0 (p-6) completed",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a week takes five minutes, and needs HAProxy and Prometheus: cargo xtask suites week"]
async fn week_of_operations_fails_no_request() {
    let mut cluster = stage::cluster().await;
    let prometheus = Prometheus::start(&cluster);
    set_failed_orders(&cluster, 0);
    // Configure a health check on a Prometheus metric, and append notifications to a file.
    let notifications_file = cluster.directory().join("messages");
    let extra_config = format!(
        "[checks.orders]\nprometheus = \"http://{}\"\nquery = \"orders_failed\"\nmost = 0\n\n[notify]\n\
         command = [\"/bin/sh\", \"-c\", \"(cat; echo) >> {}\"]",
        prometheus.address,
        notifications_file.display()
    );
    stage::configure(&mut cluster, "[notify]\ncommand = []", |_| {
        extra_config.clone()
    })
    .await;
    let observer = stage::observe(&cluster).await;
    // Send traffic through HAProxy for the whole test.
    let haproxy = Haproxy::start(&cluster, AGENT_CHECK_INTERVAL).expect("HAProxy is installed");
    let load = start_load(&cluster, &haproxy, "week", load::WRITE_EVERY);
    let load = load.await.unwrap();

    hold_during_incident(&cluster).await;
    drain_and_reboot(&mut cluster, &observer).await;
    roll_bad_then_good_canary(&cluster).await;
    roll_crashing_release(&cluster).await;
    restart_with_new_settings(&cluster).await;
    daemons_restart_host_by_host(&mut cluster).await;
    roll_in_update_window(&cluster).await;

    // Check the requests, the notifications and the journal.
    let log = load.finish().await;
    let failed = |sent: &&load::RequestRecord| matches!(sent.outcome, Outcome::Failed { .. });
    let failed: Vec<String> = log
        .sent
        .iter()
        .filter(failed)
        .map(ToString::to_string)
        .collect();
    let overview_arguments = ["journal", "list", "--since", "7d", "--overview"];
    let journal = run_expecting(&cluster, DONE, &overview_arguments).await;
    let notifications = wait_for(WAIT_TIMEOUT, "the last notification arrives", async || {
        let notifications = read_notifications(&notifications_file);
        notifications
            .last()?
            .ends_with("1.4.0 (p-6) completed")
            .then_some(notifications)
    })
    .await;
    println!("{}", fs::read_to_string(notifications_file).unwrap());
    let (count, failure_count) = (log.sent.len(), failed.len());
    println!("net week: runs=1 violations={failure_count} requests={count}");
    assert!(failed.is_empty(), "{failed:#?}");
    assert_eq!(notifications, EXPECTED_NOTIFICATIONS);
    assert!(journal.contains("incident 4711") && !journal.contains("is draining"));
}

/// Returns each notification's text without its reason. Retries with the same ID count once.
fn read_notifications(notifications_file: &Path) -> Vec<String> {
    let lines = fs::read_to_string(notifications_file).unwrap();
    let mut notifications: Vec<Value> =
        lines.lines().filter_map(|line| line.parse().ok()).collect();
    notifications.dedup_by_key(|message| message["id"].clone());
    let text_without_reason =
        |message: &Value| Some(message["text"].as_str()?.split(": ").next()?.to_owned());
    notifications
        .iter()
        .filter_map(text_without_reason)
        .collect()
}

/// Runs the CLI on n1, prints the command and its output, and asserts the exit code.
async fn run_expecting(cluster: &Cluster, code: i32, arguments: &[&str]) -> String {
    let result = run_cli(cluster, "n1", arguments).await;
    let output =
        [result.stderr, result.stdout].map(|output| String::from_utf8_lossy(&output).into_owned());
    let output = output.join("\n");
    println!("$ aegis-updates {}\n{output}", arguments.join(" "));
    assert_eq!(result.status.code(), Some(code), "{arguments:?}: {output}");
    output
}

/// Sets the metric that the `orders` check queries from Prometheus.
fn set_failed_orders(cluster: &Cluster, count: u32) {
    let metrics_file = cluster.origin.as_ref().unwrap().path("numbers");
    fs::write(metrics_file, format!("orders_failed {count}\n")).unwrap();
}

/// Builds and publishes a release, runs `roll`, and asserts the exit code. Returns the output.
async fn roll(cluster: &Cluster, code: i32, recipe: Recipe, flags: &[&str]) -> String {
    let (release, url) = cluster.publish(&recipe, &recipe.version).await.unwrap();
    let flags = [flags, &FAST_ROLL_FLAGS].concat();
    run_expecting(cluster, code, &release.roll_arguments(&url, &flags)).await
}

async fn wait_for_version(cluster: &Cluster, version: &str) {
    let description = format!("every node runs {version} and no plan is running");
    wait_until(UPDATE_TIMEOUT, &description, async || {
        let summary = summary(cluster).await;
        summary["progress"].is_null() && versions(&summary) == [version; 3]
    })
    .await;
}

async fn hold_during_incident(cluster: &Cluster) {
    let hold = [
        "cluster",
        "hold",
        "--for",
        "8h",
        "--reason",
        "incident 4711",
    ];
    run_expecting(cluster, DONE, &hold).await;
    let refused = roll(cluster, REFUSED, Recipe::healthy("1.1.0"), &[]).await;
    assert!(refused.contains("incident 4711"), "{refused}");
    run_expecting(cluster, DONE, &["cluster", "release-hold"]).await;
}

async fn drain_and_reboot(cluster: &mut Cluster, observer: &Observer) {
    let drain = ["--yes", "--reason", "a new kernel", "node", "drain", "n2"];
    run_expecting(cluster, DONE, &[&drain[..], &FAST_ROLL_FLAGS].concat()).await;
    // Simulate a reboot: kill the daemon and the database, then start the daemon.
    reboot_n2(cluster).await;
    stage::wait_all_healthy(cluster, observer).await;
    run_expecting(cluster, DONE, &["node", "undrain", "n2"]).await;
}

/// Updates one node first (the canary). A failing `orders` check rolls it back. With a passing
/// check, the plan pauses until an operator resumes it.
async fn roll_bad_then_good_canary(cluster: &Cluster) {
    set_failed_orders(cluster, 7);
    let canary = ["--canary", "1", "--health-grace", "3s"];
    let output = roll(cluster, ROLLED_BACK, Recipe::healthy("1.1.0"), &canary).await;
    assert!(output.contains("orders"), "{output}");
    set_failed_orders(cluster, 0);
    wait_for_version(cluster, "1.0.0").await;

    roll(cluster, NEEDS_OPERATOR, Recipe::healthy("1.2.0"), &canary).await;
    let plans = run_expecting(cluster, DONE, &["plan", "-o", "name"]).await;
    let newest = plans.split_whitespace().next().unwrap();
    run_expecting(cluster, DONE, &["plan", "resume", newest]).await;
    wait_for_version(cluster, "1.2.0").await;
}

async fn roll_crashing_release(cluster: &Cluster) {
    let bad = Recipe::faulty("1.3.0", "crash-at-start");
    roll(cluster, ROLLED_BACK, bad, &[]).await;
    wait_for_version(cluster, "1.2.0").await;
}

/// Restarts the daemons as a package upgrade does. `upgrade` covers a change of build.
async fn daemons_restart_host_by_host(cluster: &mut Cluster) {
    let database_pids =
        |cluster: &Cluster| NAMES.map(|name| database_process(cluster, name).unwrap().0);
    let before = database_pids(cluster);
    for name in NAMES {
        run_expecting(cluster, DONE, &["cluster", "can-stop", name, "--wait"]).await;
        cluster.restart_daemon(name).await;
    }
    assert_eq!(database_pids(cluster), before);
}

/// Sets an update window that opens at the next full minute. The signed release must roll
/// automatically, and not before then.
async fn roll_in_update_window(cluster: &Cluster) {
    let signer = SignedRepository::new(cluster, "releases").await;
    signer.sign("1.4.0").await;
    let now_ms = cluster.tools.clock.now_ms();
    let opens_ms = (now_ms / MINUTE_MS + 1) * MINUTE_MS;
    let time_of_day = |ms: u64| {
        let minute = ms / MINUTE_MS % (24 * 60);
        format!("{:02}:{:02}", minute / 60, minute % 60)
    };
    let window = format!(
        "daily {}-{}",
        time_of_day(opens_ms),
        time_of_day(opens_ms + 180 * MINUTE_MS)
    );
    trust_releases(cluster, &signer).await;
    run_expecting(
        cluster,
        DONE,
        &["--yes", "policy", "set", "--window", &window],
    )
    .await;
    wait_until(
        UPDATE_TIMEOUT,
        "the roll starts automatically",
        async || !summary(cluster).await["progress"].is_null(),
    )
    .await;
    let began_ms = cluster.tools.clock.now_ms();
    assert!(began_ms >= opens_ms, "{began_ms} is before {opens_ms}");
    wait_for_version(cluster, "1.4.0").await;
}
