//! Watches the nodes, and reads the clients' records back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use tokio::time::sleep;

use super::history::{Audit, Replica};
use super::round::Round;
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::timeline::Phase;

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const AUDIT_INTERVAL: Duration = Duration::from_secs(4);
/// Replication is asynchronous, so a replica that differs is read again after this time.
const REPLICATION_DELAY: Duration = Duration::from_secs(3);

/// Acts as the node's load balancer, and records when its database restarts.
pub async fn probe(round: Arc<Round>, node: usize) {
    let mut process = round.lab.database_process(node);
    while round.timeline.phase() < Phase::Ended {
        let is_ready = round.lab.is_ready(node).await;
        if process.is_none_or(|pid| std::fs::read_link(format!("/proc/{pid}/exe")).is_err()) {
            let previous = std::mem::replace(&mut process, round.lab.database_process(node));
            if process != previous {
                round.history().restarts.push((node, round.timeline.now()));
            }
        }
        let in_rotation = &round.workloads[node].is_in_rotation;
        if in_rotation.swap(is_ready, Ordering::Relaxed) != is_ready {
            record_rotation(&round, node, is_ready);
        }
        sleep(PROBE_INTERVAL).await;
    }
}

fn record_rotation(round: &Round, node: usize, is_ready: bool) {
    let (mut history, now) = (round.history(), round.timeline.now());
    if !is_ready {
        history.outages.push((node, now..Duration::MAX));
        round
            .timeline
            .log(format!("{} leaves the rotation", name(node)));
    } else if let Some((_, outage)) = history
        .outages
        .iter_mut()
        .rfind(|(other, _)| *other == node)
    {
        outage.end = now;
    }
}

/// Audits the node at intervals, and as soon as a new process is in rotation.
pub async fn repeat(round: Arc<Round>, node: usize) {
    let mut attempted = round.timeline.now();
    while round.timeline.phase() < Phase::Ended {
        sleep(PROBE_INTERVAL).await;
        let now = round.timeline.now();
        let last = round.history().last_audit(node).cloned();
        let last = last.filter(|last| {
            last.is_ready && !round.history().has_restarted(node, last.started..now)
        });
        if now > attempted + AUDIT_INTERVAL
            || (last.is_none() && round.workloads[node].is_in_rotation())
        {
            read_node(&round, node, last.as_ref()).await;
            attempted = round.timeline.now();
        }
    }
}

/// Reads the datasets and adds the result to the history, unless the node did not respond. Given an
/// earlier audit of the same process, it does not read the datasets again that no client changes.
pub async fn read_node(round: &Round, node: usize, earlier: Option<&Audit>) -> Option<Audit> {
    let (workload, started) = (&round.workloads[node], round.timeline.now());
    let was_ready = round.lab.is_ready(node).await;
    let version = workload.client.version().await?;
    let mut mismatches = earlier.map_or_else(BTreeMap::new, |audit| audit.mismatches.clone());
    for (dataset, ledger) in &workload.ledgers {
        if earlier.is_none() || round.script.changes(*dataset) {
            let ledger = ledger.lock().await;
            mismatches.insert(
                *dataset,
                ledger.compare(&workload.client.read(*dataset).await?),
            );
        }
    }
    mismatches.retain(|_, records| !records.is_empty());
    let is_ready = was_ready && round.lab.is_ready(node).await;
    let ended = round.timeline.now();
    let audit = Audit {
        started,
        ended,
        node,
        version,
        is_ready,
        mismatches,
    };
    let mut history = round.history();
    if history.has_restarted(node, started..ended) {
        return None;
    }
    let is_new = history.last_audit(node).is_none_or(|last| {
        summarize(last) != summarize(&audit) || history.has_restarted(node, last.ended..ended)
    });
    if is_new {
        round.timeline.log(summarize(&audit));
    }
    history.audits.push(audit.clone());
    Some(audit)
}

/// Reads every node of a healthy cluster once more, including the rows from its peers.
pub async fn finish(round: &Round) {
    for node in 0..round.script.nodes {
        let audit = async || {
            read_node(round, node, None)
                .await
                .filter(|audit| audit.is_ready)
        };
        wait_for(WAIT_TIMEOUT, "a healthy node can be read", audit).await;
    }
    if round.script.replicates() {
        let mut replicas = read_replicas(round).await;
        if replicas
            .iter()
            .any(|replica| !replica.mismatches.is_empty())
        {
            sleep(REPLICATION_DELAY).await;
            replicas = read_replicas(round).await;
        }
        round.history().replicas = replicas;
    }
}

async fn read_replicas(round: &Round) -> Vec<Replica> {
    let mut replicas = Vec::new();
    for (node, workload) in round.workloads.iter().enumerate() {
        for &dataset in workload
            .ledgers
            .keys()
            .filter(|dataset| dataset.is_replicated())
        {
            let stored = workload
                .client
                .read(dataset)
                .await
                .expect("cannot read a healthy node");
            for origin in (0..round.script.nodes).filter(|origin| *origin != node) {
                let ledger = round.workloads[origin].ledgers[&dataset].lock().await;
                let mismatches = ledger.compare(&stored);
                replicas.push(Replica {
                    node,
                    origin,
                    dataset,
                    mismatches,
                });
            }
        }
    }
    replicas
}

fn summarize(audit: &Audit) -> String {
    let rotation = if audit.is_ready { "ready" } else { "not ready" };
    let data = match Vec::from_iter(audit.mismatches.keys()) {
        datasets if datasets.is_empty() => "has all its data".to_owned(),
        datasets => format!("lacks writes to {datasets:?}"),
    };
    format!(
        "{} on {} is {rotation} and {data}",
        name(audit.node),
        audit.version
    )
}
