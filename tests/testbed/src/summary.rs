//! The demo's default output: a progress line while a scenario runs, and a few lines when it ends.
//! All scenarios together fit on a screen of 80 by 24 characters.
//! `report` renders the full results for `--verbose`.

use std::collections::BTreeMap;

use crate::load::Outcome;
use crate::node_updates::{StepFact, node_updates};
use crate::rules::scenario::check_all;
use crate::scenario_result::ScenarioResult;

/// Returns each node's latest step and the clients' request counts.
pub fn progress(facts: &[StepFact], sent: usize, failed: usize) -> String {
    let steps: BTreeMap<_, _> = facts.iter().map(|fact| (&fact.node, &fact.step)).collect();
    let columns: Vec<_> = steps
        .iter()
        .map(|(node, step)| format!("{node} {:<13}", lowercase_words(step)))
        .collect();
    format!("  {} {sent} requests, {failed} failed", columns.join(" "))
}

/// Returns what happened to the nodes and the plan, followed by every check that did not pass.
pub fn render(scenario: &ScenarioResult) -> String {
    let verdicts = check_all(scenario);
    let versions = verdicts.iter().find(|verdict| verdict.name == "versions");
    let (peak, _) = scenario
        .observations
        .max_unavailable(scenario.from_ms, scenario.to_ms);
    let mut lines = vec![
        format!("  nodes    {}", describe_nodes(scenario)),
        format!(
            "  plan     {} in {} s: {}; at most {peak} down",
            lowercase_words(&scenario.status),
            scenario.to_ms.saturating_sub(scenario.from_ms) / 1_000,
            versions.map_or("unknown", |verdict| verdict.detail.as_str())
        ),
    ];
    let passed = scenario.extra_checks.iter().filter(|verdict| verdict.ok);
    lines.extend(passed.map(|verdict| format!("  {:<8} {}", verdict.name, verdict.detail)));
    let failures = verdicts.iter().filter(|verdict| !verdict.ok);
    lines.extend(
        failures.map(|it| format!("  {:<8} {}: {}", it.mark(scenario), it.name, it.detail)),
    );
    lines.join("\n")
}

/// Returns the clients' totals over all scenarios.
pub fn clients(scenarios: &[ScenarioResult]) -> String {
    let requests = || scenarios.iter().flat_map(|scenario| &scenario.load.sent);
    let failed = requests().filter(|request| matches!(request.outcome, Outcome::Failed { .. }));
    let writes = || scenarios.iter().map(|scenario| &scenario.read_back);
    format!(
        "Clients: {} of {} requests failed, {} of {} writes lost.",
        failed.count(),
        requests().count(),
        writes().map(|read| read.lost.len()).sum::<usize>(),
        writes().map(|read| read.checked).sum::<usize>()
    )
}

/// Lists the node updates in order or, if there were none, each database's process.
fn describe_nodes(scenario: &ScenarioResult) -> String {
    let mut parts: Vec<_> = node_updates(&scenario.facts)
        .iter()
        .map(|update| format!("{} {}", update.node, lowercase_words(update.last_step())))
        .collect();
    if parts.is_empty() {
        for name in scenario.expected.databases.keys() {
            parts.push(match scenario.observations.running(name) {
                Some(process) if process.started_at_ms < scenario.from_ms => {
                    format!("{name} still PID {}", process.instance.pid)
                }
                Some(_) => format!("{name} restarted"),
                None => format!("{name} unknown"),
            });
        }
    }
    parts.join(", ")
}

/// Converts a name such as `RolledBack` to `rolled back`.
fn lowercase_words(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && words.ends_with(char::is_alphabetic) {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}
