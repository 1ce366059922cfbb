//! The demo's default output: a progress line while a scenario runs, and a few lines when it ends.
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

/// Returns what happened to the nodes and the clients, followed by every failed check.
pub fn render(scenario: &ScenarioResult) -> String {
    let verdicts = check_all(scenario);
    let updates: Vec<_> = node_updates(&scenario.facts)
        .iter()
        .map(|update| format!("{} {}", update.node, lowercase_words(update.last_step())))
        .collect();
    let versions = verdicts.iter().find(|verdict| verdict.name == "versions");
    let (peak, _) = scenario
        .observations
        .max_unavailable(scenario.from_ms, scenario.to_ms);
    let requests = &scenario.load.sent;
    let failed = requests
        .iter()
        .filter(|request| matches!(request.outcome, Outcome::Failed { .. }));
    let mut lines = vec![
        format!("  nodes    {}", updates.join(", ")),
        format!(
            "  plan     {} in {} s: {}; at most {peak} down",
            lowercase_words(&scenario.status),
            scenario.to_ms.saturating_sub(scenario.from_ms) / 1_000,
            versions.map_or("unknown", |verdict| verdict.detail.as_str())
        ),
        format!(
            "  clients  {} of {} requests failed, {} of {} writes lost",
            failed.count(),
            requests.len(),
            scenario.read_back.lost.len(),
            scenario.read_back.checked
        ),
    ];
    let failures = verdicts.iter().filter(|verdict| !verdict.ok);
    lines
        .extend(failures.map(|verdict| format!("  FAIL     {}: {}", verdict.name, verdict.detail)));
    lines.join("\n")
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
