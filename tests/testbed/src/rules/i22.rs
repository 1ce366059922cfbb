//! I22: plans handle leader changes and quorum loss correctly.
//!
//! No permit (a short lease to drain, restart or start a database) is accepted while faults leave
//! no quorum. An outage within the grace period is not recorded as a quorum loss. A leader change
//! alone never makes a working release fail on a node.

use std::collections::BTreeSet;

use aegis_updates_core::base::numbers::majority;
use aegis_updates_core::journal::fact::Fact;

use crate::tape::{Line, Tape};

/// `SETTLE_MS` and `WAKE_MS` exclude the start and the end of a fault. An entry there may have been
/// appended just before the fault, or timestamped by a leader that has just resumed.
const SETTLE_MS: u64 = 1_500;
const WAKE_MS: u64 = 300;
/// The measurement error of an outage, because the sampler polls at intervals and waits for
/// responses.
const COARSE_MS: u64 = 2_000;
const BETWEEN_REQUESTS_MS: u64 = 200;
/// How long after an outage the loss may be recorded. Recording it needs a quorum and an election,
/// which is slow on a busy machine.
const TOLD_WITHIN_MS: u64 = 15_000;

pub fn check(tape: &Tape) -> Vec<String> {
    let mut found = Vec::new();
    let mut lost = BTreeSet::new();
    for written in tape.facts() {
        match &written.fact {
            Fact::Permitted { node, .. } => {
                let away = away(tape, written.at_ms);
                let left = tape.header.nodes.len().saturating_sub(away.len());
                if left < majority(tape.header.nodes.len()) {
                    found.push(format!(
                        "{node} got a permit at entry {} while {away:?} were away",
                        written.index
                    ));
                }
            }
            Fact::QuorumLost { plan, cause } => {
                lost.insert(plan.to_string());
                if cause.contains("voters") {
                    let grace_ms = tape.header.quorum_loss_grace_ms;
                    let silent_ms = silent_before(tape, written.at_ms);
                    let judged = called_lost(silent_ms, COARSE_MS, grace_ms);
                    let place = written.index;
                    found.extend(
                        judged
                            .err()
                            .map(|why| format!("{plan}: {why} (entry {place})")),
                    );
                }
            }
            Fact::NodeStatus {
                plan,
                node,
                to,
                detail,
                ..
            } if to == "Failed" => {
                let plan = plan.to_string();
                let sound = tape.plans().any(|of| of.id == plan && of.sound);
                let excused = lost.contains(&plan)
                    || tape
                        .faults()
                        .any(|fault| fault.may_fail_plan || !fault.databases.is_empty());
                if sound && !excused {
                    found.push(format!(
                        "{node} failed in {plan} with a sound release: {detail:?}"
                    ));
                }
            }
            _ => {}
        }
    }
    found
}

/// Returns the daemons that a fault made unavailable at `at_ms`.
fn away(tape: &Tape, at_ms: u64) -> BTreeSet<&str> {
    let now = tape
        .faults()
        .filter(|fault| fault.from_ms + SETTLE_MS <= at_ms && at_ms + WAKE_MS <= fault.until_ms);
    now.flat_map(|fault| fault.daemons.iter().map(String::as_str))
        .collect()
}

/// Checks that a recorded quorum loss follows an outage longer than the grace period. `slack_ms` is
/// the caller's measurement error.
pub fn called_lost(silent_ms: u64, slack_ms: u64, grace_ms: u64) -> Result<(), String> {
    if silent_ms + slack_ms > grace_ms {
        return Ok(());
    }
    Err(format!(
        "quorum was called lost after an outage of {silent_ms} ms, but the grace period is {grace_ms} ms"
    ))
}

/// Returns the length of the longest outage that an entry at `at_ms` could be reporting.
fn silent_before(tape: &Tape, at_ms: u64) -> u64 {
    let silences = silences(tape).into_iter();
    let told = silences
        .filter(|(from_ms, until_ms)| *from_ms < at_ms && at_ms <= until_ms + TOLD_WITHIN_MS);
    told.map(|(from_ms, until_ms)| until_ms - from_ms)
        .max()
        .unwrap_or_default()
}

/// Returns the sampler's outages, merging those that follow each other closely.
fn silences(tape: &Tape) -> Vec<(u64, u64)> {
    let mut silences: Vec<(u64, u64)> = Vec::new();
    for line in &tape.lines {
        let Line::Silence { from_ms, until_ms } = line else {
            continue;
        };
        match silences.last_mut() {
            Some((_, until)) if *from_ms <= *until + BETWEEN_REQUESTS_MS => *until = *until_ms,
            _ => silences.push((*from_ms, *until_ms)),
        }
    }
    silences
}

#[cfg(test)]
mod tests {
    use aegis_updates_core::base::ids::PlanId;
    use aegis_updates_core::fleet::intent::PermitKind;

    use super::super::fabricated::{fact, fault, good, permitted};
    use super::*;

    #[test]
    fn a_begin_without_quorum_is_found() {
        let mut tape = good();
        tape.lines
            .push(permitted(5_000, "n2", 9, PermitKind::Restart, 1));
        tape.lines.push(fault("freeze", &["n1"], &[]));
        assert_eq!(check(&tape), Vec::<String>::new());
        tape.lines.push(fault("freeze", &["n3"], &[]));
        assert!(check(&tape)[0].contains("were away"));
    }

    #[test]
    fn a_loss_that_was_none_is_found() {
        let mut tape = good();
        let cause = "the voters were silent".to_owned();
        let plan = PlanId(1);
        tape.lines
            .push(fact(50, 2, Fact::QuorumLost { plan, cause }));
        assert!(check(&tape)[0].contains("called lost after"));
        tape.lines.push(Line::Silence {
            from_ms: 2_000,
            until_ms: 4_000,
        });
        assert!(check(&tape)[0].contains("called lost after"));
        tape.lines.push(Line::Silence {
            from_ms: 4_100,
            until_ms: 8_000,
        });
        assert_eq!(check(&tape), Vec::<String>::new());
    }

    #[test]
    fn a_sound_release_that_fails_for_nothing_is_found() {
        let mut tape = good();
        let failed = Fact::NodeStatus {
            plan: PlanId(1),
            node: "n2".parse().unwrap(),
            from: "Updating".to_owned(),
            to: "Failed".to_owned(),
            class: None,
            detail: None,
        };
        tape.lines.push(fact(50, 2, failed));
        assert!(check(&tape)[0].contains("with a sound release"));
    }
}
