//! Collects the final readiness of each host and the traffic totals after an update plan has
//! stopped. They go into the trace, the record of a test run on which the invariants are checked.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::load::{Log, Outcome};
use super::read_back::ReadBack;
use crate::http_client;
use crate::observations::{Health, Observations};
use crate::trace::Traffic;

const POLL_INTERVAL: Duration = Duration::from_millis(60);
/// The maximum number of failed requests to include as examples.
const FAILURE_SAMPLES_MAX: usize = 5;

/// Returns whether each host's `/ready` responds with 200.
pub async fn ready(cluster: &Cluster, timeout: Duration) -> BTreeMap<String, bool> {
    let mut ready = BTreeMap::new();
    for host in &cluster.hosts {
        let response = http_client::get(&host.ports.probes.address(), "/ready", timeout).await;
        let is_ready = matches!(response, Ok((StatusCode::OK, _)));
        ready.insert(host.name.clone(), is_ready);
    }
    ready
}

/// Waits until every host is ready and its database is healthy, or until `timeout` expires. Returns
/// the time of the last check, in Unix milliseconds, and each host's readiness.
pub async fn wait_until_settled(
    cluster: &Cluster,
    observe: impl Fn() -> Observations,
    timeout: Duration,
) -> (u64, BTreeMap<String, bool>) {
    let deadline = Instant::now() + timeout;
    loop {
        let ready = ready(cluster, timeout).await;
        let at_ms = cluster.tools.clock.now_ms();
        let observations = observe();
        let healthy = |name: &String| {
            let health = observations.health_at(name, at_ms);
            matches!(health, Some(Health::Healthy { .. }))
        };
        let all_serving = ready.iter().all(|(name, ready)| *ready && healthy(name));
        if all_serving || Instant::now() >= deadline {
            return (at_ms, ready);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Traffic {
    /// Summarizes a request log, and the result of reading back its acknowledged writes.
    pub fn summarize(log: &Log, read_back: &ReadBack) -> Self {
        let failed = log.sent.iter();
        let failed = failed.filter(|sent| matches!(sent.outcome, Outcome::Failed { .. }));
        let failed: Vec<String> = failed.map(ToString::to_string).collect();
        Self {
            sent: log.sent.len(),
            failed: failed.len(),
            failure_samples: failed.into_iter().take(FAILURE_SAMPLES_MAX).collect(),
            acknowledged: log.acknowledged.len(),
            read_back: read_back.checked,
            lost: read_back.lost.clone(),
        }
    }
}
