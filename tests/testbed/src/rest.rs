//! Collects the final readiness of each host and the traffic totals after a plan has stopped. They
//! go into the trace along with the observations and the journal.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::load::{Log, Outcome};
use super::read_back::ReadBack;
use super::record::{Health, Record};
use super::tape::Traffic;
use super::wire;

const LAP: Duration = Duration::from_millis(60);
const QUOTED: usize = 5;

/// Returns whether each host's `/ready` responds with 200.
pub async fn ready(cluster: &Cluster, patience: Duration) -> BTreeMap<String, bool> {
    let mut ready = BTreeMap::new();
    for host in &cluster.hosts {
        let answer = wire::get(&host.ports.probes.address(), "/ready", patience).await;
        let says = matches!(answer, Ok((StatusCode::OK, _)));
        ready.insert(host.name.clone(), says);
    }
    ready
}

/// Waits until every host is ready and its database is healthy, or until `timeout` expires. Returns
/// that time and each host's readiness.
pub async fn settled(
    cluster: &Cluster,
    seen: impl Fn() -> Record,
    patience: Duration,
) -> (u64, BTreeMap<String, bool>) {
    let end = Instant::now() + patience;
    loop {
        let ready = ready(cluster, patience).await;
        let at_ms = cluster.tools.clock.now_ms();
        let record = seen();
        let healthy = |name: &String| {
            let health = record.health_at(name, at_ms);
            matches!(health, Some(Health::Healthy { .. }))
        };
        let well = ready.iter().all(|(name, ready)| *ready && healthy(name));
        if well || Instant::now() >= end {
            return (at_ms, ready);
        }
        tokio::time::sleep(LAP).await;
    }
}

impl Traffic {
    /// Summarizes a request log and its read-back result.
    pub fn of(log: &Log, back: &ReadBack) -> Self {
        let failed = log.sent.iter();
        let failed = failed.filter(|sent| matches!(sent.outcome, Outcome::Failed { .. }));
        let failed: Vec<String> = failed.map(ToString::to_string).collect();
        Self {
            sent: log.sent.len(),
            failed: failed.len(),
            quoted: failed.into_iter().take(QUOTED).collect(),
            acknowledged: log.acknowledged.len(),
            read_back: back.checked,
            lost: back.lost.clone(),
        }
    }
}
