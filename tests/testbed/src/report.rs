//! Renders scenario results as a text report for operators. A scenario is one update plan run under
//! client load. The report shows its node order, step durations, database processes, traffic and
//! checks. The checks themselves are in `rules::scenario`.

use std::fmt::Write;

use super::balancer::EventKind;
use super::load::Outcome;
use crate::node_updates::{NodeUpdate, node_updates, overhead, staging_ms};
use crate::releases::short_digest;
use crate::rules::scenario::check_all;
use crate::scenario_result::ScenarioResult;

/// The update steps that get a column, in execution order. `Soaking` is the final period in which
/// the updated node is monitored.
const STEPS: [&str; 8] = [
    "Draining",
    "Flushing",
    "BackingUp",
    "Swapping",
    "Restarting",
    "Verifying",
    "Rejoining",
    "Soaking",
];

/// The maximum number of failed requests to list.
const FAILURE_SAMPLES_MAX: usize = 5;

/// Returns whether there is at least one scenario and all checks passed.
pub fn all_passed(scenarios: &[ScenarioResult]) -> bool {
    !scenarios.is_empty()
        && scenarios
            .iter()
            .flat_map(check_all)
            .all(|verdict| verdict.ok)
}

/// Returns whether no scenario ran, or a check failed. A starved check has neither passed nor failed.
pub fn has_failed(scenarios: &[ScenarioResult]) -> bool {
    let has_failure = |scenario| {
        let verdicts = check_all(scenario);
        verdicts.iter().any(|it| !it.ok && !it.is_starved(scenario))
    };
    scenarios.is_empty() || scenarios.iter().any(has_failure)
}

pub fn conclusion(scenarios: &[ScenarioResult]) -> &'static str {
    if has_failed(scenarios) {
        "Some checks failed: see the lines marked FAIL."
    } else if all_passed(scenarios) {
        "All checks passed."
    } else {
        "No check failed. BUSY: the machine starved a check."
    }
}

pub fn render(scenarios: &[ScenarioResult]) -> String {
    let mut text = String::new();
    for scenario in scenarios {
        // Writing to a string cannot fail.
        let _ = render_scenario(&mut text, scenario);
    }
    text.push_str(conclusion(scenarios));
    text.push('\n');
    text
}

fn render_scenario(text: &mut String, scenario: &ScenarioResult) -> std::fmt::Result {
    let duration_s = scenario.to_ms.saturating_sub(scenario.from_ms) as f64 / 1_000.0;
    writeln!(
        text,
        "{}: {}  ({} in {duration_s:.1} s)",
        scenario.name, scenario.title, scenario.status
    )?;
    let updates = node_updates(&scenario.facts);
    render_order(text, scenario, &updates)?;
    render_node_updates(text, scenario, &updates)?;
    render_databases(text, scenario)?;
    render_traffic(text, scenario)?;
    writeln!(text, "  checks")?;
    for verdict in check_all(scenario) {
        let mark = verdict.mark(scenario);
        writeln!(
            text,
            "    {mark:<4}  {:<13}{}",
            verdict.name, verdict.detail
        )?;
    }
    writeln!(text)
}

/// Writes the order in which the nodes were updated, with each node's Raft role at the time.
fn render_order(
    text: &mut String,
    scenario: &ScenarioResult,
    updates: &[NodeUpdate],
) -> std::fmt::Result {
    let order: Vec<String> = updates
        .iter()
        .map(|update| {
            let role = if update.is_leader {
                "leader"
            } else {
                "follower"
            };
            let was_initial_leader = scenario.initial_leader.as_ref() == Some(&update.node);
            let note = if was_initial_leader {
                ", initial leader"
            } else {
                ""
            };
            format!("{} ({role} in term {}{note})", update.node, update.term)
        })
        .collect();
    let order = if order.is_empty() {
        "no node was updated".to_owned()
    } else {
        order.join(" → ")
    };
    writeln!(text, "  order      {order}")
}

/// Writes the staging (download) times, a table of step durations with one row per node update, and
/// the median overhead.
fn render_node_updates(
    text: &mut String,
    scenario: &ScenarioResult,
    updates: &[NodeUpdate],
) -> std::fmt::Result {
    let staging: Vec<String> = staging_ms(&scenario.facts)
        .into_iter()
        .map(|(node, duration_ms)| format!("{node} {duration_ms} ms"))
        .collect();
    if !staging.is_empty() {
        writeln!(
            text,
            "  staging    {} (on all nodes, before the first is drained)",
            staging.join(", ")
        )?;
    }
    if updates.is_empty() {
        return Ok(());
    }
    write!(text, "  time       {:<8}{:>9}", "node", "start")?;
    for step in STEPS {
        write!(text, "{step:>12}")?;
    }
    writeln!(text, "{:>9}  result", "overhead")?;
    let mut overheads = Vec::new();
    for (index, update) in updates.iter().enumerate() {
        write!(
            text,
            "             {:<8}{:>9}",
            update.node,
            offset(scenario, update.begin_ms)
        )?;
        for step in STEPS {
            let cell = update
                .duration_ms(step)
                .map_or("-".to_owned(), |ms| format!("{ms} ms"));
            write!(text, "{cell:>12}")?;
        }
        let node_overhead = overhead(updates, index, &scenario.observations);
        overheads.extend(node_overhead.map(|node_overhead| node_overhead.total_ms()));
        let cell = node_overhead.map_or("-".to_owned(), |node_overhead| {
            format!("{} ms", node_overhead.total_ms())
        });
        writeln!(text, "{cell:>9}  {}", update.last_step())?;
        if let Some(node_overhead) = node_overhead {
            writeln!(
                text,
                "             {:<8}overhead: scheduling {} ms, file operations {} ms, stop to start {} ms, detecting the start {} ms",
                "",
                node_overhead.scheduling_ms,
                node_overhead.files_ms,
                node_overhead.stop_to_start_ms,
                node_overhead.detection_ms
            )?;
        }
    }
    overheads.sort_unstable();
    if let Some(median) = overheads.get(overheads.len() / 2) {
        writeln!(
            text,
            "  overhead   {median} ms per node in aegis-updates (median, excluding the drain and the database's stop, start and health checks)"
        )?;
    }
    Ok(())
}

/// Writes one line for each database process that was alive during the scenario.
fn render_databases(text: &mut String, scenario: &ScenarioResult) -> std::fmt::Result {
    writeln!(
        text,
        "  processes  from /proc, with the SHA-256 digest of each binary"
    )?;
    let shown = scenario.observations.processes.iter().filter(|process| {
        process
            .ended_at_ms
            .is_none_or(|end| end >= scenario.from_ms)
    });
    for process in shown {
        let digest = process.digest.as_deref().map_or("unknown", short_digest);
        let end = process.ended_at_ms.map_or("running".to_owned(), |end| {
            format!("exited {}", offset(scenario, end))
        });
        writeln!(
            text,
            "             {:<8}pid {:<8} {digest}  started {}, {end}",
            process.database,
            process.instance.pid,
            offset(scenario, process.started_at_ms)
        )?;
    }
    Ok(())
}

/// Writes the request counts and latencies, the first failed requests, and each change in the load
/// balancer's rotation.
fn render_traffic(text: &mut String, scenario: &ScenarioResult) -> std::fmt::Result {
    let mut latencies_us: Vec<u64> = scenario
        .load
        .sent
        .iter()
        .map(|request| request.end_us.saturating_sub(request.start_us))
        .collect();
    latencies_us.sort_unstable();
    let failed: Vec<_> = scenario
        .load
        .sent
        .iter()
        .filter(|request| matches!(request.outcome, Outcome::Failed { .. }))
        .collect();
    let percentile = |fraction: f64| {
        let index = (latencies_us.len() as f64 * fraction) as usize;
        latencies_us
            .get(index.min(latencies_us.len().saturating_sub(1)))
            .copied()
            .unwrap_or(0) as f64
            / 1_000.0
    };
    writeln!(
        text,
        "  traffic    {} requests on {} connections, {} failed; latency p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms",
        latencies_us.len(),
        scenario.connections,
        failed.len(),
        percentile(0.5),
        percentile(0.99),
        percentile(1.0)
    )?;
    for request in failed.iter().take(FAILURE_SAMPLES_MAX) {
        writeln!(
            text,
            "             {} {request}",
            offset(scenario, request.start_us / 1_000)
        )?;
    }
    for event in &scenario.balancer {
        let description = match &event.kind {
            EventKind::Joined { why } => format!("in rotation: {why}"),
            EventKind::Left { why } => format!("out of rotation: {why}"),
            EventKind::Failed { .. } => continue,
        };
        writeln!(
            text,
            "             {:>9}  {} {description}",
            offset(scenario, event.at_ms),
            event.backend
        )?;
    }
    Ok(())
}

/// Formats `at_ms` as a signed offset from the start of the scenario.
fn offset(scenario: &ScenarioResult, at_ms: u64) -> String {
    format!(
        "{:+.2} s",
        (at_ms as i64 - scenario.from_ms as i64) as f64 / 1_000.0
    )
}
