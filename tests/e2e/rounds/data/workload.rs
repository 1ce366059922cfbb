//! The clients that write to one node, concurrently.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::client::Client;
use super::dataset::Dataset;
use super::ledger::{Failure, Ledger, Write};
use super::requests::{self, Request};
use super::round::Round;
use super::script::{Feature, pick};
use super::transport::{ROUTES, Route};
use crate::real_aegis::NEW;
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase, Timeline};

/// Each client's datasets, and its pause between writes in milliseconds.
pub const CLIENTS: [(&[Dataset], u64); 7] = [
    // Aegis accepts 100 replicated statements a minute, and a node has two peers.
    (&[Dataset::Orders, Dataset::Shop], 1_500),
    (&[Dataset::Jobs, Dataset::Accounts], 530),
    (&[Dataset::Keys], 610),
    (&[Dataset::Documents], 670),
    // Two clients would garble the graph's file at unknown times. `Unsaved` covers that state.
    (&[Dataset::Graph, Dataset::Edges], 710),
    (&[Dataset::TimeSeries], 730),
    (&[Dataset::Secrets, Dataset::Roles, Dataset::Consent], 430),
];

pub struct Workload {
    pub client: Client,
    /// A write or a reading holds its dataset's lock, so that the two never overlap.
    pub ledgers: BTreeMap<Dataset, Mutex<Ledger>>,
    /// The result of the load balancer's last probe.
    pub is_in_rotation: AtomicBool,
    /// The next ID or value. The nodes' ranges do not overlap.
    counter: AtomicU64,
}

impl Workload {
    pub fn new(datasets: Vec<Dataset>, node: usize, address: String) -> Self {
        Self {
            client: Client::new(address),
            ledgers: datasets
                .into_iter()
                .map(|dataset| (dataset, Mutex::default()))
                .collect(),
            is_in_rotation: AtomicBool::new(true),
            counter: AtomicU64::new((node as u64 + 1) * 1_000_000),
        }
    }

    pub fn is_in_rotation(&self) -> bool {
        self.is_in_rotation.load(Ordering::Relaxed)
    }

    pub fn next_number(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits for the writes in flight, and pauses the clients until the result is dropped.
    pub async fn pause(&self) -> Vec<(Dataset, MutexGuard<'_, Ledger>)> {
        let mut ledgers = Vec::new();
        for (dataset, ledger) in &self.ledgers {
            ledgers.push((*dataset, ledger.lock().await));
        }
        ledgers
    }

    /// Returns `None` if no write was sent.
    pub async fn write_once(
        &self,
        timeline: &Timeline,
        client: &Client,
        dataset: Dataset,
        is_slow: bool,
        random: &mut Random,
    ) -> Option<Result<(), Failure>> {
        let mut ledger = self.ledgers[&dataset].lock().await;
        let (id, write) = self.choose_write(dataset, &ledger, random);
        let mut key = id.to_string();
        if (dataset, write) == (Dataset::Graph, Write::Delete) {
            key = client.graph_node_id(&key).await?;
        }
        let request = requests::write(dataset, &key, write, random.next())?;
        let result = if is_slow && write != Write::Delete {
            client.upload(&request).await
        } else {
            client.change(&request).await
        };
        ledger.record(id, write, timeline.now(), result);
        Some(result)
    }

    /// Adds a record. Panics if the database does not acknowledge it.
    pub async fn insert(&self, dataset: Dataset, at: Duration) {
        let id = self.next_number();
        let write = Write::Insert(id);
        self.send_all(requests::write(dataset, &id.to_string(), write, id))
            .await;
        let mut ledger = self.ledgers[&dataset].lock().await;
        ledger.record(id, write, at, Ok(()));
    }

    /// Panics if the database does not acknowledge a request.
    pub async fn send_all(&self, requests: impl IntoIterator<Item = Request>) {
        for request in requests {
            let result = self.client.change(&request).await;
            assert_eq!(result, Ok(()), "{:.400}", format!("{request:?}"));
        }
    }

    fn choose_write(&self, dataset: Dataset, ledger: &Ledger, random: &mut Random) -> (u64, Write) {
        let (number, ids) = (self.next_number(), ledger.writable_ids());
        // Half of the first records never change, so that no write can hide their loss.
        let mut changeable = ids.get(dataset.initial_records() / 2..).unwrap_or_default();
        if dataset.is_replicated() {
            // Successive writes to the newest row show whether a peer applies them in order. Older
            // rows stay as they are, so that no later write repairs a missed one.
            changeable = &changeable[changeable.len().saturating_sub(1)..];
        }
        match (random.pick(changeable), random.between(0, 5)) {
            (Some(id), _) if dataset == Dataset::Jobs => (*id, Write::Delete),
            (Some(id), 0) if ids.len() > dataset.initial_records() => (*id, Write::Delete),
            (Some(id), 1 | 2) => (*id, Write::Update(number)),
            _ => (number, Write::Insert(number)),
        }
    }
}

/// Starts the node's clients, which run until the round ends. Every route gets at least one.
pub fn spawn(round: &Arc<Round>, node: usize, tasks: &mut JoinSet<()>) {
    let script = &round.script;
    let mut streams = Random::new(script.seed + round.workloads[node].next_number());
    // The seed itself would tie the routes to the faults, which only odd seeds have.
    let mut turn = script.seed as usize / 2 + node;
    for (datasets, pause) in CLIENTS {
        let datasets = Vec::from_iter(
            datasets
                .iter()
                .copied()
                .filter(|dataset| script.changes(*dataset)),
        );
        if !datasets.is_empty() {
            let pause = Duration::from_millis(pause);
            turn += 1;
            tasks.spawn(run_client(
                round.clone(),
                node,
                ROUTES[turn % ROUTES.len()],
                datasets,
                pause,
                streams.split(),
            ));
        }
    }
    if script.has(Feature::LongStatements) {
        tasks.spawn(send_long_statements(round.clone(), node, streams.split()));
    }
    if script.has(Feature::CompressedSeries) {
        tasks.spawn(compress_after_update(round.clone(), node));
    }
}

async fn run_client(
    round: Arc<Round>,
    node: usize,
    route: Route,
    datasets: Vec<Dataset>,
    pause: Duration,
    mut random: Random,
) {
    let is_slow = datasets == [Dataset::Keys] && round.script.has(Feature::SlowUploads);
    let [usual, direct] =
        [route, Route::Direct].map(|route| Client::application(&round, node, route));
    let mut has_failed = false;
    while round.timeline.phase() < Phase::Ended {
        let is_in_rotation = round.workloads[node].is_in_rotation();
        if is_in_rotation || round.script.has(Feature::DirectClients) {
            // In a long outage, the listener would hold each further write, and with it the ledger
            // that the audits need. A direct connection is refused at once.
            has_failed &= !is_in_rotation;
            let client = if has_failed { &direct } else { &usual };
            let dataset = pick(&mut random, &datasets);
            let result = round.workloads[node]
                .write_once(&round.timeline, client, dataset, is_slow, &mut random)
                .await;
            has_failed |= matches!(result, Some(Err(_)));
        }
        sleep(if is_slow { POLL_INTERVAL } else { pause }).await;
    }
}

/// Starts a long statement whenever the node leaves the rotation. At other times, it would only
/// cost processor time.
async fn send_long_statements(round: Arc<Round>, node: usize, mut random: Random) {
    let client = Client::application(&round, node, Route::Direct);
    let workload = &round.workloads[node];
    while round.timeline.phase() < Phase::Ended {
        let was_in_rotation = workload.is_in_rotation();
        sleep(POLL_INTERVAL / 2).await;
        if was_in_rotation && !workload.is_in_rotation() {
            let mut ledger = workload.ledgers[&Dataset::Jobs].lock().await;
            let (id, write) = workload.choose_write(Dataset::Jobs, &ledger, &mut random);
            let request = requests::long_statement(&id.to_string(), write);
            let result = client.change(&request).await;
            ledger.record(id, write, round.timeline.now(), result);
        }
    }
}

async fn compress_after_update(round: Arc<Round>, node: usize) {
    let workload = &round.workloads[node];
    while round.timeline.phase() < Phase::Ended {
        sleep(5 * POLL_INTERVAL).await;
        if workload.is_in_rotation()
            && workload.client.version().await.as_deref() == Some(NEW)
            && workload.client.change(&requests::compress()).await.is_ok()
        {
            return round
                .timeline
                .log("a client compressed the time series".to_owned());
        }
    }
}
