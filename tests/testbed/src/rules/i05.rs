//! I5: every database process runs the initial binary, one that a plan has verified on that node,
//! or one saved there for rollback. Binaries are identified by hashing `/proc/PID/exe`, not by
//! their path.

use std::collections::BTreeSet;
use std::fmt::Display;

use aegis_updates_core::journal::fact::Fact;

use crate::tape::{Plan, Process, Tape};

/// A process that lived for less than this may have exited before it could be hashed.
const LIFE_MS: u64 = 1_000;
/// The tolerated skew between the journal's clock and the observer's.
const SLACK_MS: u64 = 200;

pub fn check(tape: &Tape) -> Vec<String> {
    tape.processes()
        .filter_map(|process| {
            let name = &process.database;
            let Some(sha256) = &process.sha256 else {
                let end = process.ended_ms.unwrap_or(tape.header.to_ms);
                return (end.saturating_sub(process.started_ms) > LIFE_MS)
                    .then(|| format!("{name} ran an unknown binary (pid {})", process.pid));
            };
            let staged = tape.plans().filter(|plan| is_staged(tape, process, plan));
            let judged = judge(
                sha256.as_str(),
                tape.header.installed.as_str(),
                &staged.map(|plan| plan.sha256.as_str()).collect(),
                &kept(tape, name).iter().map(String::as_str).collect(),
            );
            let why = judged.err()?;
            Some(format!("{name} (pid {}): {why}", process.pid))
        })
        .collect()
}

/// Checks that `started` is the initial binary, a staged one or a rollback target.
pub fn judge<T: Ord + Display>(
    started: T,
    first: T,
    staged: &BTreeSet<T>,
    kept: &BTreeSet<T>,
) -> Result<(), String> {
    if started == first || staged.contains(&started) || kept.contains(&started) {
        return Ok(());
    }
    Err(format!(
        "{started} was started, and neither verified nor kept there"
    ))
}

/// Returns the digests of the rollback targets in a node's preflight reports.
fn kept(tape: &Tape, name: &str) -> BTreeSet<String> {
    let targets = tape.all_facts().filter_map(|written| match &written.fact {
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
fn is_staged(tape: &Tape, process: &Process, plan: &Plan) -> bool {
    tape.all_facts().any(|written| match &written.fact {
        Fact::NodeStatus {
            plan: of, node, to, ..
        } => {
            of.to_string() == plan.id
                && node.as_str() == process.database
                && to == "Staged"
                && written.at_ms <= process.started_ms + SLACK_MS
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::super::fabricated::{good, process};
    use super::*;

    #[test]
    fn bytes_that_nobody_verified_are_found() {
        let mut tape = good();
        assert_eq!(check(&tape), Vec::<String>::new());
        tape.lines.push(process("n1", 4_000, None, "other"));
        assert!(check(&tape)[0].contains("neither verified nor kept"));
    }

    #[test]
    fn a_release_that_runs_before_it_was_staged_is_found() {
        let mut tape = good();
        tape.lines.push(process("n3", 1_500, None, "new"));
        assert!(check(&tape)[0].contains("new was started"));
    }
}
