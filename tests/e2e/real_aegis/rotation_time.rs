//! Measures how long the shipped HAProxy configuration keeps each real Aegis node out of rotation,
//! under writes to every stored model. The baseline is a script that drives HAProxy's admin socket.
//! `N` sets the number of rolls of each, which alternate.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_core::journal::fact::Fact;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::http_client;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli_ok};
use aegis_updates_testbed::timings::Timings;
use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::traffic::{Client, STORED_MODELS, Traffic};
use super::{NEW, OLD, assert_nothing_missing, prebuilt_server, seed};
use crate::balancers::haproxy::ShippedHaproxy;
use crate::measure::{env_number, median};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Durations in milliseconds, by what was measured.
type Samples = BTreeMap<String, Vec<u64>>;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask measure away`"]
async fn measure() {
    let [old, new] = [OLD, NEW].map(|version| prebuilt_server(version).unwrap());
    let mut samples = Samples::new();
    for _ in 0..env_number("N", 3) {
        roll(&old, &new, &mut samples).await;
        run_script(&old, &new, &mut samples).await;
    }
    for (name, values) in samples {
        println!(
            "measure away: {name}_ms={} from {values:?}",
            median(values.clone())
        );
    }
}

fn client(address: String) -> Client {
    Client {
        address,
        token: None,
        sessions: None,
    }
}

/// Runs `update`, and records each node's time out of rotation and the total under `name`.
async fn time_update(
    balancer: &ShippedHaproxy,
    name: &str,
    update: impl Future<Output = ()>,
    samples: &mut Samples,
) {
    let time_node = async |node| {
        let mut times = Vec::new();
        for expected in [false, true] {
            while balancer.is_in_rotation(node).await != Some(expected) {
                sleep(POLL_INTERVAL).await;
            }
            times.push(Instant::now());
        }
        (times[1] - times[0]).as_millis() as u64
    };
    let started = Instant::now();
    let ((), durations) = tokio::join!(update, join_all(["n1", "n2", "n3"].map(time_node)));
    samples
        .entry(name.to_owned())
        .or_default()
        .extend(durations);
    samples
        .entry(format!("{name}_total"))
        .or_default()
        .push(started.elapsed().as_millis() as u64);
}

/// Rolls with the default settings. Only the soak period, which is spent in rotation, is omitted.
async fn roll(old: &Release, new: &Release, samples: &mut Samples) {
    let cluster = Cluster::form_with_release(stage::tools(Timings::DEMO), old)
        .await
        .unwrap();
    stage::observe(&cluster).await;
    let balancer = ShippedHaproxy::for_cluster(&cluster, "balancer").await;
    let nodes: Vec<_> = cluster.databases().into_values().map(client).collect();
    let mut written = seed(&nodes, &STORED_MODELS[1..]).await;
    let (release, url) = cluster.publish_existing(new).await.unwrap();
    let traffic = Traffic::start(client(balancer.port.address()), &STORED_MODELS, 1000);
    let arguments = [
        "--yes",
        "roll",
        NEW,
        "--url",
        &url,
        "--sha256",
        &release.sha256,
        "--soak",
        "0s",
    ];
    time_update(
        &balancer,
        "rolled",
        run_cli_ok(&cluster, "n1", &arguments),
        samples,
    )
    .await;
    traffic.finish(&mut written).await;
    assert_nothing_missing(&nodes, &written, "after the roll").await;

    // Profile the steps. Each lasts until its node enters the next one.
    let mut journal = Journal::new(cluster.api.clone());
    journal.fetch_new().await.unwrap();
    let mut current_steps = BTreeMap::new();
    for record in &journal.records {
        if let Fact::StepEntered { node, step, .. } = &record.fact
            && let Some((previous, since_ms)) = current_steps.insert(node, (step, record.at_ms))
        {
            samples
                .entry(format!("step_{previous:?}"))
                .or_default()
                .push(record.at_ms - since_ms);
        }
    }
}

/// For each node: drain, wait for its requests, stop, start, wait for one healthy response, undrain.
/// It checks no data and does not replay the replicated writes that a stopped node misses.
async fn run_script(old: &Release, new: &Release, samples: &mut Samples) {
    let directory = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| Port::lease().unwrap());
    let start = async |index: usize, release: &Release| {
        let address = ports[index].address();
        let peers: Vec<_> = ports
            .iter()
            .map(Port::address)
            .filter(|it| *it != address)
            .collect();
        let arguments = format!(
            "--host 127.0.0.1 --port {} --data-dir n{index} --node-id n{index} --peers {}",
            ports[index].number,
            peers.join(",")
        );
        let mut command = Command::new(&release.path);
        command
            .args(arguments.split(' '))
            .current_dir(&directory)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let process = command.kill_on_drop(true).spawn().unwrap();
        while !http_client::get(&address, "/health", WAIT_TIMEOUT)
            .await
            .is_ok_and(|(status, _)| status.is_success())
        {
            sleep(POLL_INTERVAL).await;
        }
        process
    };
    let mut processes = join_all([0, 1, 2].map(|index| start(index, old))).await;
    let servers = ports
        .iter()
        .map(|port| format!("{} no-agent-check", port.address()));
    let balancer = ShippedHaproxy::start(directory.path(), "balancer", servers.collect()).await;
    let nodes: Vec<_> = ports.iter().map(|port| client(port.address())).collect();
    let mut written = seed(&nodes, &STORED_MODELS[1..]).await;
    let traffic = Traffic::start(client(balancer.port.address()), &STORED_MODELS, 1000);
    // Let the nodes find each other, as they have when a roll starts.
    sleep(Duration::from_secs(3)).await;
    let script = async {
        for (index, process) in processes.iter_mut().enumerate() {
            let server = format!("n{}", index + 1);
            balancer
                .command(&format!("set server databases/{server} state drain"))
                .await
                .unwrap();
            while balancer.statistic(&server, "scur").await.unwrap() != "0" {
                sleep(POLL_INTERVAL).await;
            }
            stage::signal(process.id().unwrap(), Signal::TERM);
            process.wait().await.unwrap();
            *process = start(index, new).await;
            balancer
                .command(&format!("set server databases/{server} state ready"))
                .await
                .unwrap();
        }
    };
    time_update(&balancer, "scripted", script, samples).await;
    traffic.finish(&mut written).await;
}
