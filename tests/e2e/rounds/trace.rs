//! Collects the observations of a fault-injection round into its trace, which is then checked
//! against the invariants.

use aegis_updates_testbed::read_back::read_back;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::trace::{FORMAT, Header, Trace, TraceEvent, Traffic};

use super::fault_cluster::{FaultCluster, TIMINGS};
use super::runner::{Monitors, SETTLE_TIMEOUT};

/// Stops the monitors, reads back the acknowledged writes, and builds the trace.
pub async fn gather(
    test_cluster: &FaultCluster,
    monitors: Monitors,
    lines: Vec<TraceEvent>,
    installed: &Release,
) -> Trace {
    let sent = monitors.load.sent();
    let more = async || monitors.load.sent() > sent + 50;
    wait_until(WAIT_TIMEOUT, "the load went on", more).await;
    let log = monitors.load.finish().await;
    drop(monitors.front);
    let back = read_back(&log.acknowledged, &test_cluster.cluster.databases()).await;
    let traffic = Traffic::summarize(&log, &back);
    let mut journal = monitors.journal;
    // If this read fails, the records read earlier are still used.
    let _ = journal.fetch_new().await;
    let seen = monitors.observer.finish().await;
    let mut tape = Trace {
        header: Header {
            format: FORMAT,
            cluster: "three daemons beside reference nodes".to_owned(),
            nodes: test_cluster.cluster.names(),
            max_unavailable: 1,
            quorum_loss_grace_ms: TIMINGS.quorum_loss_grace.0,
            rest_within_ms: u64::try_from(SETTLE_TIMEOUT.as_millis()).unwrap(),
            installed: installed.sha256.clone(),
            from_ms: monitors.from_ms,
            to_ms: test_cluster.cluster.tools.clock.now_ms(),
        },
        events: lines,
    };
    tape.add_facts(&journal.records);
    tape.add_observations(&seen);
    let paths = monitors.install.finish().into_iter().map(TraceEvent::Path);
    tape.events.extend(paths);
    tape.events.push(TraceEvent::Traffic(traffic));
    tape
}
