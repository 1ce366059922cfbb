//! Measures how long a node with little data and a full audit log is closed to a direct client, and the
//! size of its copy. The baseline stops the old binary and starts the new one. `MEGABYTES` sets the log's size.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;

use aegis_updates_host_database::store_paths;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::variables::env_number;
use rustix::process::Signal;
use tokio::time::Instant;

use super::data::move_files;
use super::script::start_node;
use super::{Samples, add_samples, builds, one_node, print_accuracy, print_medians, print_ratios};
use crate::real_aegis::traffic::{Client, Model};
use crate::real_aegis::{NEW, OLD, prebuilt_server, seed};

const BENCHMARK: &str = "away-audit-log";
const LOG_DIRECTORY: &str = "audit_logs";
/// Aegis starts a new file at 100 MiB.
const FILE_BYTES: u64 = 100_000_000;
const MODELS: &[Model] = &[Model::Keys, Model::Graph];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure away-audit-log"]
async fn full() {
    let [old, new] = [OLD, NEW].map(prebuilt_server);
    let log = tempfile::tempdir().unwrap();
    let log = log.path();
    write_log(log, env_number("MEGABYTES").unwrap_or(1_000) * 1_000_000);
    let mut samples = Samples::new();
    for _ in 0..env_number("N").unwrap_or(3) {
        for (prefix, updater) in builds() {
            add_samples(&mut samples, &prefix, roll(&updater, &old, &new, log).await);
        }
        let by_hand_ms = restart_by_hand(&old, &new, log).await;
        let by_hand = samples.entry("roll_by_hand".to_owned()).or_default();
        by_hand.push(by_hand_ms);
    }
    print_medians(BENCHMARK, &samples);
    print_ratios(BENCHMARK, &samples, "roll", "roll_by_hand");
    print_accuracy(BENCHMARK, &samples, "roll_forecast", "roll_held");
}

/// Writes the log of key writes. Its hash chain is intact, because Aegis reports each record that breaks it.
fn write_log(directory: &Path, bytes: u64) {
    let mut previous = "genesis".to_owned();
    let mut id = 0_u64;
    for number in 0..bytes.div_ceil(FILE_BYTES) {
        let file = File::create(directory.join(format!("audit_{number:08}.jsonl"))).unwrap();
        let mut file = BufWriter::new(file);
        let mut left = FILE_BYTES.min(bytes - number * FILE_BYTES);
        while left > 0 {
            id += 1;
            let activity = format!(
                r#"{{"id":"act-{id:08}","type":"write","description":"Set key: session:{id}","timestamp":"2026-01-01T00:00:00Z","duration":null,"user":null,"source":null,"details":null}}"#
            );
            let hash = Digest::of(format!("{activity}{previous}").as_bytes()).to_string();
            let line =
                format!(r#"{{"activity":{activity},"prev_hash":"{previous}","hash":"{hash}"}}"#);
            writeln!(file, "{line}").unwrap();
            left = left.saturating_sub(line.len() as u64 + 1);
            previous = hash;
        }
        file.into_inner().unwrap().sync_all().unwrap();
    }
}

/// Lends `log` to a running node for the time of `restart`. The old process appends to a file that
/// this replaces, so the next start finds one intact chain.
async fn with_log<T>(log: &Path, data: &Path, restart: impl Future<Output = T>) -> T {
    move_files(log, &data.join(LOG_DIRECTORY));
    let result = restart.await;
    move_files(&data.join(LOG_DIRECTORY), log);
    result
}

async fn roll(updater: &Path, old: &Release, new: &Release, log: &Path) -> Samples {
    let cluster = one_node::form(updater, old).await;
    let host = &cluster.hosts[0];
    seed(&[Client::new(host.ports.database.address())], MODELS).await;
    let data = host.database_dir();
    let log_before = size_of_files(log);
    let samples = with_log(log, &data, one_node::roll(&cluster, new)).await;

    let stores = store_paths(&data).unwrap();
    let copy_bytes: u64 = stores.iter().map(|store| size_of_files(store)).sum();
    let data_bytes = size_of_files(&data);
    let log_bytes = size_of_files(log);
    println!(
        "measure {BENCHMARK}: copy_bytes={copy_bytes} data_bytes={data_bytes} log_bytes={log_bytes}"
    );
    assert!(copy_bytes > 0, "the roll made no copy");
    assert!(log_bytes > log_before, "the new process lacks the log");
    samples
}

async fn restart_by_hand(old: &Release, new: &Release, log: &Path) -> u64 {
    let directory = tempfile::tempdir().unwrap();
    let ports = [Port::lease().unwrap()];
    let mut process = start_node(directory.path(), &ports, 0, old).await;
    seed(&[Client::new(ports[0].address())], MODELS).await;
    let restart = async {
        let began = Instant::now();
        stage::signal(process.id().unwrap(), Signal::TERM);
        process.wait().await.unwrap();
        let _process = start_node(directory.path(), &ports, 0, new).await;
        began.elapsed().as_millis() as u64
    };
    with_log(log, &directory.path().join("n0"), restart).await
}

fn size_of_files(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|it| size_of_files(&it.unwrap().path())).sum(),
        Err(_) => path.metadata().map_or(0, |it| it.len()),
    }
}
