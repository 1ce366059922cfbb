//! Measures how long a node with many secrets is closed to a direct client. The baseline is a script
//! that restarts Aegis and writes the secrets, which it already has, over one connection.

use std::path::Path;
use std::time::Duration;

use aegis_updates_http_client::{TlsTrust, builder};
use aegis_updates_testbed::cluster::{Installed, Options};
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, run_cli_ok};
use aegis_updates_testbed::timings::Timings;
use aegis_updates_testbed::variables::env_number;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::profile::record_effects;
use super::script::start_node;
use super::{
    POLL_INTERVAL, Samples, add_samples, builds, print_accuracy, print_medians, print_ratios,
};
use crate::real_aegis::traffic::Client;
use crate::real_aegis::{NEW, OLD, prebuilt_server};

/// The client gives up after this time and connects again, instead of waiting for its next SYN.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);

/// A name and a value.
type Secret = (String, String);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure away-secrets"]
async fn thousand() {
    measure("away-secrets", &short_secrets(1_000)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure away-secrets"]
async fn small_beside_a_large_one() {
    let mut secrets = short_secrets(500);
    secrets.push(("ca-bundle".to_owned(), "x".repeat(220_000)));
    measure("away-secrets Mixed", &secrets).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure away-secrets"]
async fn small_beside_several_large_ones() {
    let mut secrets = short_secrets(1_200);
    secrets.extend((0..22).map(|number| (format!("large{number}"), "x".repeat(1_600_000))));
    measure("away-secrets Large", &secrets).await;
}

fn short_secrets(count: u64) -> Vec<Secret> {
    let secret = |number| (format!("s{number}"), format!("{number:040}"));
    (0..count).map(secret).collect()
}

async fn measure(benchmark: &str, secrets: &[Secret]) {
    let [old, new] = [OLD, NEW].map(prebuilt_server);
    let mut samples = Samples::new();
    for _ in 0..env_number("N").unwrap_or(3) {
        for (prefix, updater) in builds() {
            add_samples(
                &mut samples,
                &prefix,
                roll(&updater, &old, &new, secrets).await,
            );
        }
        let script_ms = run_script(&old, &new, secrets).await;
        samples
            .entry("roll_script".to_owned())
            .or_default()
            .push(script_ms);
    }
    print_medians(benchmark, &samples);
    print_ratios(benchmark, &samples, "roll", "roll_script");
    print_accuracy(benchmark, &samples, "roll_forecast", "roll_held");
}

async fn write_secrets(address: &str, secrets: &[Secret]) {
    let client = builder(TlsTrust::NoCertificates).build().unwrap();
    for (name, value) in secrets {
        let url = format!("http://{address}/api/v1/vault/secrets/{name}");
        let body = json!({ "value": value });
        let response = client.put(url).json(&body).send().await.unwrap();
        response.error_for_status().unwrap().bytes().await.unwrap();
    }
}

/// Returns the time between the last response of the old version and the first of the new one.
async fn time_closed(address: &str) -> u64 {
    let mut last_response = Instant::now();
    loop {
        match timeout(ATTEMPT_TIMEOUT, super::data::wait_until_healthy(address)).await {
            Ok(version) if version == NEW => return last_response.elapsed().as_millis() as u64,
            Ok(_) => last_response = Instant::now(),
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn roll(updater: &Path, old: &Release, new: &Release, secrets: &[Secret]) -> Samples {
    let mut tools = stage::tools(Timings::DEMO);
    tools.updater = updater.to_owned();
    let one_node = Options {
        names: &["n1"],
        ..Options::installing(Installed::Existing(old.clone()))
    };
    let cluster = stage::form(tools, one_node).await;
    let address = cluster.hosts[0].ports.database.address();
    write_secrets(&address, secrets).await;
    let (release, url) = cluster.publish_existing(new).await.unwrap();
    let flags = [
        "--allow-downtime",
        "--soak=0s",
        "--drain-grace=0s",
        "--ready-settle=0s",
    ];
    let arguments = release.roll_arguments(&url, &flags);
    let began = jiff::Timestamp::now();
    let ((), closed_ms) = tokio::join!(
        run_cli_ok(&cluster, "n1", &arguments),
        time_closed(&address)
    );
    let vault = Client::new(address).get("vault/status").await.unwrap();
    assert_eq!(vault["secret_count"], secrets.len());
    let mut samples = Samples::from([("roll".to_owned(), vec![closed_ms])]);
    record_effects(&cluster, began, "roll", &mut samples);
    samples
}

/// The old process gets no secrets, because the new one could not read them anyway.
async fn run_script(old: &Release, new: &Release, secrets: &[Secret]) -> u64 {
    let directory = tempfile::tempdir().unwrap();
    let ports = [Port::lease().unwrap()];
    let mut process = start_node(directory.path(), &ports, 0, old).await;
    let began = Instant::now();
    stage::signal(process.id().unwrap(), Signal::TERM);
    process.wait().await.unwrap();
    let _process = start_node(directory.path(), &ports, 0, new).await;
    write_secrets(&ports[0].address(), secrets).await;
    began.elapsed().as_millis() as u64
}
