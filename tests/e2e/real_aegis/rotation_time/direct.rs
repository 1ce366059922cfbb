//! Measures failed requests and the longest wait of clients that have no load balancer. The baseline
//! is a bare script that stops each node, starts it and waits for one healthy response.
//! `tests/lab/clients.py` sends the requests and prints the figures.

use std::process::Stdio;
use std::time::Duration;

use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli, run_cli_ok};
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::timings::Timings;
use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::profile::{record_effects, record_steps};
use super::script::start_node;
use super::{Samples, TIMEOUT, data, print_medians};
use crate::real_aegis::{NEW, OLD, prebuilt_server};

const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/clients.py");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure direct"]
async fn clients() {
    let [old, new] = [OLD, NEW].map(prebuilt_server);
    run_plans(&old, &new).await;
    run_bare_script(&old, &new).await;
}

/// Uses the default settings, without the soak period.
async fn run_plans(old: &Release, new: &Release) {
    let cluster = stage::cluster_of(stage::tools(Timings::DEMO), old).await;
    // `stage::observe` polls `/ready`, so the daemons would take it for a load balancer.
    wait_until(WAIT_TIMEOUT, "the status is OK", async || {
        let status = run_cli(&cluster, "n1", &["status"]).await;
        status.stdout.starts_with(b"OK")
    })
    .await;
    let (release, url) = cluster.publish_existing(new).await.unwrap();
    let mut roll: Vec<&str> = vec!["--yes", "roll", NEW, "--soak", "0s"];
    roll.extend(["--url", url.as_str(), "--sha256", release.sha256.as_str()]);
    let rollback = vec!["--yes", "rollback"];
    let nodes: Vec<String> = cluster.databases().into_values().collect();
    let mut journal = Journal::new(cluster.api.clone());
    let mut samples = Samples::new();
    for (name, version, arguments) in [("roll", NEW, roll), ("rollback", OLD, rollback)] {
        let began = jiff::Timestamp::now();
        let update = run_cli_ok(&cluster, "n1", &arguments);
        with_clients(name, &nodes, version, update).await;
        record_steps(&mut journal, name, &mut samples).await;
        record_effects(&cluster, began, name, &mut samples);
    }
    print_medians("direct", &samples);
}

async fn run_bare_script(old: &Release, new: &Release) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let ports = [(); 3].map(|()| Port::lease().unwrap());
    let nodes: Vec<String> = ports.iter().map(Port::address).collect();
    let mut processes = join_all([0, 1, 2].map(|index| start_node(path, &ports, index, old))).await;
    // Let the nodes find each other, as they have when a roll starts.
    sleep(Duration::from_secs(3)).await;
    for (name, version, release) in [("roll_bare", NEW, new), ("rollback_bare", OLD, old)] {
        let script = async {
            for (index, process) in processes.iter_mut().enumerate() {
                stage::signal(process.id().unwrap(), Signal::TERM);
                process.wait().await.unwrap();
                *process = start_node(path, &ports, index, release).await;
            }
        };
        with_clients(name, &nodes, version, script).await;
    }
}

/// Runs `update`, which brings `nodes` to `version`, and prints the clients' figures under `name`.
async fn with_clients(
    name: &str,
    nodes: &[String],
    version: &str,
    update: impl Future<Output = ()>,
) {
    let mut process = Command::new(CLIENTS)
        .args(["--benchmark", name])
        .args(nodes)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("ready"));
    timeout(TIMEOUT, update).await.expect(name);
    drop(process.stdin.take());
    while let Some(line) = lines.next_line().await.unwrap() {
        println!("measure direct: {line}");
    }
    assert!(process.wait().await.unwrap().success(), "{name}");
    for node in nodes {
        assert_eq!(data::wait_until_healthy(node).await, version);
    }
}
