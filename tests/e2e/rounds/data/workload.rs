//! The clients of one node. They take turns, so an audit never overlaps a write to its records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;
use tokio::time::sleep;

use super::client::{Client, Dataset, Write};
use super::history::Audit;
use super::lab;
use super::ledger::Ledger;
use super::round::Round;
use super::script::{Script, pick};
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::timeline::Phase;

const WRITE_INTERVAL: Duration = Duration::from_millis(120);
const AUDIT_INTERVAL: Duration = Duration::from_secs(1);
/// Aegis accepts 100 replicated statements a minute, and a node has two peers.
const REPLICATED_WRITE_INTERVAL: Duration = Duration::from_millis(1_500);
const INITIAL_RECORDS: usize = 8;
/// The share of turns that also write a secret, which is about that of any other dataset.
const SECRET_WRITE_PERCENT: u64 = 15;

pub struct Workload {
    node: usize,
    pub client: Client,
    random: Random,
    /// A separate stream, so that a seed draws the same other writes with and without secrets.
    secret_random: Random,
    ledgers: BTreeMap<Dataset, Ledger>,
    /// The last ID or value that was used. The nodes' ranges do not overlap.
    counter: u64,
    last_sql_write: Duration,
    last_audit: Option<Audit>,
    /// Orders that were inserted through the balancer and never changed, so every peer must have
    /// them. Aegis can reorder the replication of several writes to one row.
    pub replicated_orders: BTreeSet<u64>,
}

impl Workload {
    pub fn new(script: &Script, node: usize) -> Self {
        let counter = (node as u64 + 1) * 1_000_000;
        let mut streams = Random::new(script.seed + counter);
        Self {
            node,
            client: Client::new(node, lab::database_address(node)),
            random: streams.split(),
            secret_random: streams.split(),
            ledgers: BTreeMap::new(),
            counter,
            last_sql_write: Duration::ZERO,
            last_audit: None,
            replicated_orders: BTreeSet::new(),
        }
    }

    /// Creates and fills the datasets. These writes are not replicated, because they would exceed
    /// the peers' rate limit.
    pub async fn populate(&mut self, round: &Round) {
        self.client
            .create_datasets(round.script.nodes)
            .await
            .unwrap();
        let secrets = round.script.uses_secrets().then_some(Dataset::Secrets);
        for dataset in Dataset::STORED.into_iter().chain(secrets) {
            let count = if dataset == Dataset::Jobs {
                1
            } else {
                INITIAL_RECORDS
            };
            for _ in 0..count {
                self.counter += 1;
                let is_written = self
                    .write(dataset, self.counter, Write::Insert(self.counter))
                    .await;
                assert!(is_written, "cannot fill {dataset:?}");
            }
        }
        self.client.replicate = true;
        let audit = self.audit(round).await.expect("cannot read the datasets");
        assert_eq!(audit.discrepancies, BTreeMap::new());
    }

    /// Reads every dataset and adds the result to the history, unless the node did not respond.
    pub async fn audit(&mut self, round: &Round) -> Option<Audit> {
        let (node, started) = (self.node, round.timeline.now());
        let was_ready = lab::is_ready(node).await;
        let version = lab::version(node).await?;
        let mut discrepancies = BTreeMap::new();
        for (dataset, ledger) in &self.ledgers {
            let stored = self.client.read(*dataset).await?;
            discrepancies.extend(ledger.compare(&stored).map(|found| (*dataset, found)));
        }
        let audit = Audit {
            is_ready: was_ready && lab::is_ready(node).await,
            started,
            ended: round.timeline.now(),
            node,
            version,
            discrepancies,
        };
        if self.last_audit.as_ref().map(summarize) != Some(summarize(&audit)) {
            round.timeline.log(summarize(&audit));
        }
        round.history().audits.push(audit.clone());
        self.last_audit = Some(audit.clone());
        Some(audit)
    }

    async fn take_turn(&mut self, round: &Round) {
        let is_ready = lab::is_ready(self.node).await;
        // Audit a node as soon as it is back in rotation, before a write can hide a loss.
        let is_audit_due = self.last_audit.as_ref().is_none_or(|last| {
            round.timeline.now() > last.ended + AUDIT_INTERVAL || (is_ready && !last.is_ready)
        });
        if is_audit_due && self.audit(round).await.is_some() {
            return;
        }
        if is_ready || round.script.direct_clients {
            self.write_at_random(round).await;
            if round.script.uses_secrets() && self.secret_random.percent(SECRET_WRITE_PERCENT) {
                self.write_secret().await;
            }
        }
    }

    async fn write_at_random(&mut self, round: &Round) {
        let dataset = pick(&mut self.random, &Dataset::STORED);
        if dataset == Dataset::Documents && !round.script.documents_change {
            return;
        }
        if dataset.model() == "sql" && round.script.nodes > 1 {
            if round.timeline.now() < self.last_sql_write + REPLICATED_WRITE_INTERVAL {
                return;
            }
            self.last_sql_write = round.timeline.now();
        }
        self.counter += 1;
        let ids = self.ledgers[&dataset].writable_ids();
        let existing = self.random.pick(&ids).copied();
        let (id, write) = match (dataset, existing, self.random.between(0, 9)) {
            (Dataset::Jobs, Some(id), _) => (id, Write::Delete),
            (Dataset::TimeSeries, ..) | (_, None, _) | (_, _, 0..=4) => {
                (self.counter, Write::Insert(self.counter))
            }
            // Aegis 0.3.0 does not compress a smaller collection. A rollback that needed consent
            // would then lose nothing.
            (Dataset::Documents, Some(id), _) if ids.len() <= INITIAL_RECORDS => {
                (id, Write::Update(self.counter))
            }
            (Dataset::Graph, Some(id), _) | (_, Some(id), 5..=7) => (id, Write::Delete),
            (_, Some(id), _) => (id, Write::Update(self.counter)),
        };
        self.replicated_orders.remove(&id);
        let is_new_order = dataset == Dataset::Orders && matches!(write, Write::Insert(_));
        if self.write(dataset, id, write).await && is_new_order && lab::is_ready(self.node).await {
            self.replicated_orders.insert(id);
        }
    }

    /// Keeps the number of secrets steady, because an audit reads each with a request of its own.
    async fn write_secret(&mut self) {
        self.counter += 1;
        let ids = self.ledgers[&Dataset::Secrets].writable_ids();
        let is_update = self.secret_random.percent(30);
        let (id, write) = match self.secret_random.pick(&ids).copied() {
            Some(id) if is_update => (id, Write::Update(self.counter)),
            Some(id) if ids.len() > INITIAL_RECORDS => (id, Write::Delete),
            _ => (self.counter, Write::Insert(self.counter)),
        };
        self.write(Dataset::Secrets, id, write).await;
    }

    /// Returns whether the write was acknowledged.
    async fn write(&mut self, dataset: Dataset, id: u64, write: Write) -> bool {
        let result = self.client.write(dataset, id, write).await;
        self.ledgers
            .entry(dataset)
            .or_default()
            .record(id, write, result);
        result.is_ok()
    }
}

/// Runs the node's clients until the round ends.
pub async fn run(round: Arc<Round>, node: usize) {
    while round.timeline.phase() < Phase::Ended {
        round.workloads[node].lock().await.take_turn(&round).await;
        sleep(WRITE_INTERVAL).await;
    }
}

fn summarize(audit: &Audit) -> String {
    let rotation = if audit.is_ready { "ready" } else { "not ready" };
    let data = match Vec::from_iter(audit.discrepancies.keys()) {
        datasets if datasets.is_empty() => "has all its data".to_owned(),
        datasets => format!("lacks writes to {datasets:?}"),
    };
    format!(
        "{} on {} is {rotation} and {data}",
        name(audit.node),
        audit.version
    )
}
