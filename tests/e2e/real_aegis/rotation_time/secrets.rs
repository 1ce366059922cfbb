//! Measures how long a node with many secrets is closed to a direct client. The baseline is a script
//! that restarts Aegis and writes the secrets, which it already has, over one connection.

use std::path::Path;

use aegis_updates_http_client::{TlsTrust, builder};
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::variables::env_number;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::Instant;

use super::script::start_node;
use super::{Samples, add_samples, builds, one_node, print_accuracy, print_medians, print_ratios};
use crate::real_aegis::traffic::Client;
use crate::real_aegis::{NEW, OLD, prebuilt_server};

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

async fn roll(updater: &Path, old: &Release, new: &Release, secrets: &[Secret]) -> Samples {
    let cluster = one_node::form(updater, old).await;
    let address = cluster.hosts[0].ports.database.address();
    write_secrets(&address, secrets).await;
    let samples = one_node::roll(&cluster, new).await;
    let vault = Client::new(address).get("vault/status").await.unwrap();
    assert_eq!(vault["secret_count"], secrets.len());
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
