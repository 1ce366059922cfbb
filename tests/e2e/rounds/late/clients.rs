//! Writes the records, and reads them back from the nodes and their copies.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;
use futures_util::future::join_all;
use tokio::process::Command;
use tokio::time::sleep;

use super::history::{Audit, Holding};
use super::operator;
use super::round::{Round, poll};
use super::script::Afterwards;
use crate::real_aegis::{NEW, prebuilt_server};
use crate::rounds::data::client::Client;
use crate::rounds::data::dataset::Dataset;
use crate::rounds::data::ledger::{Mismatch, MismatchKind, Records, Write};
use crate::rounds::data::workload::{CLIENTS, Workload};
use crate::rounds::data::{pick, requests};
use crate::rounds::harness::hosts::{name, run_tool};
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase};

/// Enough statements for the daemon to judge their failing share.
const STATEMENTS: usize = 40;
const READ_TIMEOUT: Duration = Duration::from_secs(40);
/// The port of the server that reads a copy.
const COPY_PORT: &str = "26291";

/// Creates the datasets, and fills them with records that count as written at this time.
pub async fn populate(workloads: &[&Workload], at: Duration) {
    // A table must exist on every node before its first row is replicated.
    for workload in workloads {
        let datasets = Vec::from_iter(workload.ledgers.keys().copied());
        workload
            .send_all(datasets.into_iter().flat_map(requests::create))
            .await;
    }
    for workload in workloads {
        for dataset in workload.ledgers.keys() {
            for _ in 0..dataset.initial_records() {
                workload.insert(*dataset, at).await;
            }
        }
    }
}

/// Sends a burst of the same statement, which may fail.
pub async fn repeat_statement(workload: &Workload, statement: &str) {
    for _ in 0..STATEMENTS {
        let _ = workload
            .client
            .change(&requests::query(Dataset::Jobs, statement))
            .await;
    }
}

/// Runs the node's clients until the recovery has ended.
pub async fn write(round: &Round, node: usize) {
    let mut streams = Random::new(round.script.seed + round.workloads[node].next_number());
    let clients = CLIENTS.map(|(datasets, pause)| {
        run_client(
            round,
            node,
            datasets,
            Duration::from_millis(pause),
            streams.split(),
        )
    });
    join_all(clients).await;
}

async fn run_client(
    round: &Round,
    node: usize,
    datasets: &[Dataset],
    pause: Duration,
    mut random: Random,
) {
    let (script, workload) = (&round.script, &round.workloads[node]);
    let abandoned = script
        .damage
        .filter(|it| it.afterwards != Afterwards::Refilled && node == script.failing_node());
    while round.timeline.phase() < Phase::Healing {
        let dataset = pick(&mut random, datasets);
        let is_abandoned = round.is_damaged.load(Ordering::Relaxed)
            && abandoned.is_some_and(|it| it.dataset.model() == dataset.model());
        if workload.is_in_rotation() && workload.ledgers.contains_key(&dataset) && !is_abandoned {
            let write = workload.write_once(
                &round.timeline,
                &workload.client,
                dataset,
                false,
                &mut random,
            );
            if write.await == Some(Ok(())) {
                let model = (node, dataset.model().to_owned());
                round
                    .history()
                    .last_writes
                    .insert(model, round.timeline.now());
            }
        }
        sleep(pause).await;
    }
}

/// Deletes every record of the dataset, as a worker does that has finished its queue.
pub async fn delete_all(round: &Round, node: usize, dataset: Dataset) {
    let workload = &round.workloads[node];
    let mut ledger = workload.ledgers[&dataset].lock().await;
    let records = workload.client.read(dataset).await;
    for id in records.expect("cannot list the records").into_keys() {
        let request = requests::write(dataset, &id.to_string(), Write::Delete, id);
        workload.send_all(request).await;
        ledger.record(id, Write::Delete, round.timeline.now(), Ok(()));
    }
}

/// Adds a record and deletes it, as soon as the database responds again.
pub async fn rewrite_empty(workload: &Workload, dataset: Dataset) {
    let id = workload.next_number();
    for write in [Write::Insert(id), Write::Delete] {
        let request = requests::write(dataset, &id.to_string(), write, id).unwrap();
        while workload.client.change(&request).await.is_err() {
            sleep(POLL_INTERVAL / 5).await;
        }
    }
}

/// Returns the models in which the node lacks records from before the roll.
pub async fn lost_models(workload: &Workload) -> BTreeSet<String> {
    let ledgers = workload.pause().await;
    let live = read(workload, &workload.client).await;
    let live = live.expect("the node does not serve");
    let mut models = BTreeSet::new();
    for (dataset, ledger) in ledgers {
        if ledger
            .compare(&live[&dataset])
            .iter()
            .any(Mismatch::is_original)
        {
            models.insert(dataset.model().to_owned());
        }
    }
    models
}

/// Compares the acknowledged writes with what each node and each of its copies holds.
pub async fn audit(round: &Round) -> Audit {
    let mut audit = Audit::default();
    for (node, workload) in round.workloads.iter().enumerate() {
        let ledgers = workload.pause().await;
        let Some(live) = read(workload, &workload.client).await else {
            audit.unreadable_nodes.push(node);
            continue;
        };
        let mut copies = Vec::new();
        for copy in round.lab.copies(node) {
            copies.push(read_copy(workload, &copy).await);
        }
        let listed = operator::count_copies(round, node).await;
        assert!(
            !copies.is_empty() || listed == 0,
            "cannot find the copies' files"
        );
        let mut counts = Vec::new();
        for (dataset, ledger) in ledgers {
            let missing = |stored: &BTreeMap<Dataset, Records>| -> Vec<Mismatch> {
                let mismatches = ledger.compare(&stored[&dataset]).into_iter();
                mismatches
                    .filter(|it| it.kind != MismatchKind::Undeleted)
                    .collect()
            };
            let holding = Holding {
                node,
                dataset,
                missing: missing(&live),
                missing_in_copies: copies.iter().map(missing).collect(),
            };
            if !holding.missing.is_empty() {
                counts.push((dataset, holding.missing.len()));
            }
            audit.holdings.push(holding);
        }
        let (node, copies) = (name(node), copies.len());
        round
            .timeline
            .log(format!("{node} has {copies} copies, and lacks {counts:?}"));
    }
    audit
}

async fn read(workload: &Workload, client: &Client) -> Option<BTreeMap<Dataset, Records>> {
    poll(READ_TIMEOUT, async || {
        let mut stored = BTreeMap::new();
        for dataset in workload.ledgers.keys() {
            stored.insert(*dataset, client.read(*dataset).await?);
        }
        Some(stored)
    })
    .await
}

/// Starts the new release, which reads the files of both, on a duplicate of the copy.
async fn read_copy(workload: &Workload, copy: &Path) -> BTreeMap<Dataset, Records> {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    run_tool(
        "cp",
        &["-r", copy.to_str().unwrap(), data.to_str().unwrap()],
    );
    let mut server = Command::new(prebuilt_server(NEW).path)
        .args(["--port", COPY_PORT, "--data-dir"])
        .arg(data)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let stored = read(workload, &Client::new(format!("127.0.0.1:{COPY_PORT}"))).await;
    server.kill().await.unwrap();
    stored.expect("cannot read a copy")
}
