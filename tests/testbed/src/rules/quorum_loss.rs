//! Checks invariant I22 on a trace: plans handle leader changes and quorum loss correctly.
//!
//! No permit is accepted while injected faults leave no quorum. An outage within the grace period
//! is not recorded as a quorum loss. A leader change alone never makes a working release fail on a
//! node.
//!
//! Outages are measured by the sampler, which polls the API and records when no member responds.

use std::collections::BTreeSet;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::quorum_math::majority;

use crate::trace::{Trace, TraceEvent};

/// The margins exclude the start and the end of a fault. A log entry there may have been appended
/// just before the fault, or timestamped by a leader that has just resumed.
const FAULT_START_MARGIN_MS: u64 = 1_500;
const FAULT_END_MARGIN_MS: u64 = 300;
/// The measurement error of an outage, because the sampler polls at intervals and waits for
/// responses.
const SAMPLING_ERROR_MS: u64 = 2_000;
/// Outages that are at most this far apart count as one.
const OUTAGE_MERGE_GAP_MS: u64 = 200;
/// How long after an outage the loss may be recorded. Recording it needs a quorum and an election,
/// which is slow on a busy machine.
const RECORDED_WITHIN_MS: u64 = 15_000;

pub fn check(trace: &Trace) -> Vec<String> {
    let mut violations = Vec::new();
    let mut plans_with_quorum_loss = BTreeSet::new();
    for entry in trace.facts() {
        match &entry.fact {
            // A permit needs a majority of the daemons to be available.
            Fact::Permitted { node, .. } => {
                let down_daemons = unavailable_daemons(trace, entry.at_ms);
                let available_count = trace.header.nodes.len().saturating_sub(down_daemons.len());
                if available_count < majority(trace.header.nodes.len()) {
                    violations.push(format!(
                        "{node} got a permit at entry {} while {down_daemons:?} were down",
                        entry.index
                    ));
                }
            }
            // A recorded quorum loss needs an outage longer than the grace period.
            Fact::QuorumLost { plan, cause } => {
                plans_with_quorum_loss.insert(plan.to_string());
                // Only a cause that mentions the voters reports an outage that the sampler can
                // measure.
                if cause.contains("voters") {
                    let grace_ms = trace.header.quorum_loss_grace_ms;
                    let outage_ms = longest_outage_before(trace, entry.at_ms);
                    let result = check_quorum_loss(outage_ms, SAMPLING_ERROR_MS, grace_ms);
                    let index = entry.index;
                    violations.extend(
                        result
                            .err()
                            .map(|why| format!("{plan}: {why} (entry {index})")),
                    );
                }
            }
            // A working release may fail only after a quorum loss, or a fault that can explain it.
            Fact::NodeStatus {
                plan,
                node,
                to,
                detail,
                ..
            } if to == "Failed" => {
                let plan = plan.to_string();
                let release_works = trace
                    .plans()
                    .any(|plan_info| plan_info.id == plan && plan_info.release_works);
                let excused = plans_with_quorum_loss.contains(&plan)
                    || trace
                        .faults()
                        .any(|fault| fault.may_fail_plan || !fault.databases.is_empty());
                if release_works && !excused {
                    violations.push(format!(
                        "{node} failed in {plan} with a working release: {detail:?}"
                    ));
                }
            }
            _ => {}
        }
    }
    violations
}

/// Returns the daemons that a fault made unavailable at `at_ms`.
fn unavailable_daemons(trace: &Trace, at_ms: u64) -> BTreeSet<&str> {
    let active_faults = trace.faults().filter(|fault| {
        fault.from_ms + FAULT_START_MARGIN_MS <= at_ms
            && at_ms + FAULT_END_MARGIN_MS <= fault.until_ms
    });
    active_faults
        .flat_map(|fault| fault.daemons.iter().map(String::as_str))
        .collect()
}

/// Checks that a recorded quorum loss follows an outage longer than the grace period. `slack_ms` is
/// the caller's measurement error.
pub fn check_quorum_loss(outage_ms: u64, slack_ms: u64, grace_ms: u64) -> Result<(), String> {
    if outage_ms + slack_ms > grace_ms {
        return Ok(());
    }
    Err(format!(
        "quorum was reported lost after an outage of {outage_ms} ms, but the grace period is {grace_ms} ms"
    ))
}

/// Returns the length of the longest outage that an entry at `at_ms` could be reporting.
fn longest_outage_before(trace: &Trace, at_ms: u64) -> u64 {
    let outages = outages(trace).into_iter();
    let candidates = outages
        .filter(|(from_ms, until_ms)| *from_ms < at_ms && at_ms <= until_ms + RECORDED_WITHIN_MS);
    candidates
        .map(|(from_ms, until_ms)| until_ms - from_ms)
        .max()
        .unwrap_or_default()
}

/// Returns the sampler's outages, merging those that follow each other closely.
fn outages(trace: &Trace) -> Vec<(u64, u64)> {
    let mut outages: Vec<(u64, u64)> = Vec::new();
    for event in &trace.events {
        let TraceEvent::Outage { from_ms, until_ms } = event else {
            continue;
        };
        match outages.last_mut() {
            Some((_, until)) if *from_ms <= *until + OUTAGE_MERGE_GAP_MS => *until = *until_ms,
            _ => outages.push((*from_ms, *until_ms)),
        }
    }
    outages
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::ids::PlanId;
    use aegis_updates_model::fleet::intent::PermitKind;

    use super::*;
    use crate::rules::fixtures::{fact, fault, permitted, valid_trace};

    #[test]
    fn detects_permit_without_quorum() {
        let mut trace = valid_trace();
        trace
            .events
            .push(permitted(5_000, "n2", 9, PermitKind::Restart, 1));
        trace.events.push(fault("freeze", &["n1"], &[]));
        assert_eq!(check(&trace), Vec::<String>::new());
        trace.events.push(fault("freeze", &["n3"], &[]));
        assert!(check(&trace)[0].contains("were down"));
    }

    #[test]
    fn detects_quorum_loss_within_grace_period() {
        let mut trace = valid_trace();
        let cause = "the voters were silent".to_owned();
        let plan = PlanId(1);
        trace
            .events
            .push(fact(50, 2, Fact::QuorumLost { plan, cause }));
        assert!(check(&trace)[0].contains("reported lost after"));
        trace.events.push(TraceEvent::Outage {
            from_ms: 2_000,
            until_ms: 4_000,
        });
        assert!(check(&trace)[0].contains("reported lost after"));
        trace.events.push(TraceEvent::Outage {
            from_ms: 4_100,
            until_ms: 8_000,
        });
        assert_eq!(check(&trace), Vec::<String>::new());
    }

    #[test]
    fn detects_unexplained_failure_of_working_release() {
        let mut trace = valid_trace();
        let failed = Fact::NodeStatus {
            plan: PlanId(1),
            node: "n2".parse().unwrap(),
            from: "Updating".to_owned(),
            to: "Failed".to_owned(),
            class: None,
            detail: None,
        };
        trace.events.push(fact(50, 2, failed));
        assert!(check(&trace)[0].contains("with a working release"));
    }
}
