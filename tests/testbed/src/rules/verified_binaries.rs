//! Checks invariant I5 on a trace: every database process runs the initial binary, one that a plan
//! has staged on that node, or one saved there for rollback. Binaries are identified by hashing
//! `/proc/PID/exe`, not by their path.

use std::collections::BTreeSet;
use std::fmt::Display;

use aegis_updates_cluster::journal::fact::Fact;

use crate::trace::{Plan, Process, Trace};

/// A process that lived for less than this may have exited before it could be hashed.
const MIN_LIFETIME_MS: u64 = 1_000;
/// The tolerated skew between the journal's clock and the observer's.
const SLACK_MS: u64 = 200;

pub fn check(trace: &Trace) -> Vec<String> {
    trace
        .processes()
        .filter_map(|process| {
            let name = &process.database;
            let Some(sha256) = &process.sha256 else {
                let end = process.ended_ms.unwrap_or(trace.header.to_ms);
                return (end.saturating_sub(process.started_ms) > MIN_LIFETIME_MS)
                    .then(|| format!("{name} ran an unknown binary (pid {})", process.pid));
            };
            let staged = trace.plans().filter(|plan| is_staged(trace, process, plan));
            let result = check_started_binary(
                sha256.as_str(),
                trace.header.initial_sha256.as_str(),
                &staged.map(|plan| plan.sha256.as_str()).collect(),
                &rollback_targets(trace, name)
                    .iter()
                    .map(String::as_str)
                    .collect(),
            );
            let why = result.err()?;
            Some(format!("{name} (pid {}): {why}", process.pid))
        })
        .collect()
}

/// Checks that `started` is the initial binary, a staged one or a rollback target.
pub fn check_started_binary<T: Ord + Display>(
    started: T,
    initial: T,
    staged: &BTreeSet<T>,
    rollback_targets: &BTreeSet<T>,
) -> Result<(), String> {
    if started == initial || staged.contains(&started) || rollback_targets.contains(&started) {
        return Ok(());
    }
    Err(format!(
        "{started} was started, but was neither staged nor saved for rollback"
    ))
}

/// Returns the digests of the binaries that a node saved for rollback, according to the preflight
/// reports that it sends before an update.
fn rollback_targets(trace: &Trace, name: &str) -> BTreeSet<String> {
    let targets = trace.all_facts().filter_map(|entry| match &entry.fact {
        Fact::Preflight {
            node,
            rollback_target,
            ..
        } if node.as_str() == name => Some(rollback_target.digest.to_string()),
        _ => None,
    });
    targets.collect()
}

/// Returns whether the plan marked the node as `Staged` before the process started.
fn is_staged(trace: &Trace, process: &Process, plan: &Plan) -> bool {
    trace.all_facts().any(|entry| match &entry.fact {
        Fact::NodeStatus {
            plan: fact_plan,
            node,
            to,
            ..
        } => {
            fact_plan.to_string() == plan.id
                && node.as_str() == process.database
                && to == "Staged"
                && entry.at_ms <= process.started_ms + SLACK_MS
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{process, valid_trace};

    #[test]
    fn detects_unverified_binary() {
        let mut trace = valid_trace();
        assert_eq!(check(&trace), Vec::<String>::new());
        trace.events.push(process("n1", 4_000, None, "other"));
        assert!(check(&trace)[0].contains("neither staged nor saved"));
    }

    #[test]
    fn detects_release_started_before_staging() {
        let mut trace = valid_trace();
        trace.events.push(process("n3", 1_500, None, "new"));
        assert!(check(&trace)[0].contains("new was started"));
    }
}
