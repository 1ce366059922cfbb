//! Builds the trace of one fault-injection test (a round): a single record of client requests,
//! journal events, database processes and installed binaries. The caller checks it against the
//! safety invariants.

use aegis_updates_testbed::load_balancer::LoadBalancer;
use aegis_updates_testbed::read_back::read_back;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::trace::{FORMAT, Header, Trace, TraceEvent, Traffic};

use super::fault_cluster::{FaultCluster, TIMINGS};
use super::runner::{Monitors, SETTLE_TIMEOUT};

/// Stops the monitors, reads back the acknowledged writes, and builds the trace. `initial_release`
/// is the release that was installed when the round started.
///
/// Also returns the balancer, which is still running.
pub async fn build_trace(
    test_cluster: &FaultCluster,
    monitors: Monitors,
    events: Vec<TraceEvent>,
    initial_release: &Release,
) -> (Trace, Box<dyn LoadBalancer>) {
    // Let the traffic continue briefly, so that the trace also covers the cluster's final state.
    let sent_before = monitors.load.sent();
    let has_sent_more = async || monitors.load.sent() > sent_before + 50;
    wait_until(
        WAIT_TIMEOUT,
        "the load generator has sent 50 more requests",
        has_sent_more,
    )
    .await;
    let request_log = monitors.load.finish().await;
    let read_result = read_back(&request_log.acknowledged, &test_cluster.cluster.databases()).await;
    let traffic = Traffic::summarize(&request_log, &read_result);
    let mut journal = monitors.journal;
    // If this read fails, the records read earlier are still used.
    let _ = journal.fetch_new().await;
    let observations = monitors.observer.finish().await;
    let mut trace = Trace {
        header: Header {
            format: FORMAT,
            cluster: "three daemons beside reference nodes".to_owned(),
            nodes: test_cluster.cluster.names(),
            max_unavailable: 1,
            quorum_loss_grace_ms: TIMINGS.quorum_loss_grace.0,
            settle_within_ms: u64::try_from(SETTLE_TIMEOUT.as_millis()).unwrap(),
            initial_sha256: initial_release.sha256.clone(),
            from_ms: monitors.from_ms,
            to_ms: test_cluster.cluster.tools.clock.now_ms(),
        },
        events,
    };
    trace.add_facts(&journal.records);
    trace.add_observations(&observations);
    let install_events = monitors
        .install_watcher
        .finish()
        .into_iter()
        .map(TraceEvent::Path);
    trace.events.extend(install_events);
    trace.events.push(TraceEvent::Traffic(traffic));
    (trace, monitors.balancer)
}
