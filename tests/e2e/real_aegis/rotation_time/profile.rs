//! Breaks a plan's time down into its steps, and into the effects that the hosts ran in them.

use std::collections::BTreeMap;
use std::fs;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use jiff::Timestamp;
use serde_json::Value;

use super::{Samples, TIMEOUT};

/// Records the steps since the journal was last read. Each lasts until its node enters the next one.
pub(super) async fn record_steps(journal: &mut Journal, name: &str, samples: &mut Samples) {
    let first_new = journal.fetch_new().await.unwrap();
    let mut current_steps = BTreeMap::new();
    for record in &journal.records[first_new..] {
        if let Fact::StepEntered { node, step, .. } = &record.fact
            && let Some((previous, since_ms)) = current_steps.insert(node, (step, record.at_ms))
        {
            samples
                .entry(format!("{name}_step_{previous:?}"))
                .or_default()
                .push(record.at_ms - since_ms);
        }
    }
}

/// Records what the cluster expects of a rollback before it starts: its whole duration, and each
/// node's restart. A baseline build may report neither.
pub(super) async fn record_rollback_forecast(cluster: &Cluster, samples: &mut Samples) {
    let summary = cluster.api.get("/summary", TIMEOUT).await.unwrap();
    let nodes = cluster.api.get("/nodes", TIMEOUT).await.unwrap();
    let mut figures = vec![(
        "rollback_estimate",
        &summary["newest_update"]["back_takes_ms"],
    )];
    for node in nodes["nodes"].as_array().unwrap() {
        figures.push((
            "rollback_early_forecast",
            &node["remarks"]["rollback_restart_ms"],
        ));
    }
    for (name, figure) in figures {
        if let Some(ms) = figure.as_u64() {
            samples.entry(name.to_owned()).or_default().push(ms);
        }
    }
}

/// Records the time in a line of the log: that of a span, the forecast, or the time behind the fence.
fn record_logged_time(line: &Value, name: &str, samples: &mut Samples) {
    let spans = line["spans"].as_array().into_iter().flatten();
    let steps: Vec<&str> = spans.filter_map(|it| it["step"].as_str()).collect();
    let span = format!("span_{}", steps.join("/"));
    for (field, label) in [
        ("took_ms", &*span),
        ("forecast_ms", "forecast"),
        ("held_ms", "held"),
    ] {
        if let Some(ms) = line["fields"][field].as_u64() {
            samples
                .entry(format!("{name}_{label}"))
                .or_default()
                .push(ms);
        }
    }
    if line["fields"]["forecast_ms"].is_u64() {
        println!("measure {name}: {}", line["fields"]);
    }
}

/// Records how long each effect took according to the daemons' logs, and the wait that preceded it.
/// The wait before `compare_data` is the database's start and the first health probes.
pub(super) fn record_effects(
    cluster: &Cluster,
    since: Timestamp,
    name: &str,
    samples: &mut Samples,
) {
    for host in &cluster.hosts {
        let log = fs::read_to_string(host.daemon_log()).unwrap();
        let mut previous = since;
        for line in log.lines().flat_map(serde_json::from_str::<Value>) {
            let at: Timestamp = line["timestamp"].as_str().unwrap().parse().unwrap();
            if at >= since {
                record_logged_time(&line, name, samples);
            }
            let Some(effect) = line["fields"]["act"].as_str() else {
                continue;
            };
            let Ok(ms) = u64::try_from(at.duration_since(previous).as_millis()) else {
                continue;
            };
            let kind = if line["fields"]["message"] == "acting" {
                "wait_before"
            } else {
                "effect"
            };
            samples
                .entry(format!("{name}_{kind}_{effect}"))
                .or_default()
                .push(ms);
            previous = at;
        }
    }
}
