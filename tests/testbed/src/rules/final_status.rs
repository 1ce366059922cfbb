//! Checks invariant I10 on a trace: an update plan's final status matches the observed processes.
//!
//! `Completed` requires the plan's version and binary on every node, and `RolledBack` requires the
//! binary on none. Mixed versions are allowed only with `Failed` or `Cancelled`, and the API must
//! then report them and suggest next steps.

use std::collections::{BTreeMap, BTreeSet};

use crate::trace::{FinalState, Plan, Trace};

pub fn check(trace: &Trace) -> Vec<String> {
    let mut violations = Vec::new();
    for state in trace.final_states() {
        match trace.plans().find(|plan| plan.id == state.plan) {
            Some(plan) => violations.extend(check_final_state(trace, state, plan)),
            None => violations.push(format!("{} is not described in the trace", state.plan)),
        }
    }
    violations
}

/// Checks one plan's final status against the binaries and versions that its nodes ran at that
/// time.
fn check_final_state(trace: &Trace, state: &FinalState, plan: &Plan) -> Vec<String> {
    let nodes = trace.nodes_of(&state.plan);
    let mut running = running_at(trace, state.at_ms);
    // Ignore nodes that are not part of the plan.
    running.retain(|name, _| nodes.contains(name));
    let mut violations = Vec::new();
    for name in nodes {
        let sha256 = running.get(name).copied();
        let version = trace.version_at(name, state.at_ms);
        let runs_release = sha256 == Some(plan.sha256.as_str());
        let contradicts_status = match state.status.as_str() {
            "Completed" => !runs_release || version != Some(plan.version.as_str()),
            "RolledBack" => runs_release,
            _ => false,
        };
        if contradicts_status {
            violations.push(format!(
                "{} is {} and {name} runs {sha256:?} as {version:?}",
                plan.id, state.status
            ));
        }
    }
    // Nodes may end on different binaries only if the plan failed or was cancelled, and reports it.
    let digests: BTreeSet<&str> = running.values().copied().collect();
    let may_be_mixed = ["Failed", "Cancelled"].contains(&state.status.as_str());
    let is_final = may_be_mixed || ["Completed", "RolledBack"].contains(&state.status.as_str());
    if is_final && digests.len() > 1 && !(may_be_mixed && state.mixed && state.next_steps > 0) {
        violations.push(format!(
            "{} is {} on a mixed cluster, but reported mixed={} and {} next steps",
            plan.id, state.status, state.mixed, state.next_steps
        ));
    }
    violations
}

/// Returns the digest of the binary that each database ran at `at_ms`, by name.
fn running_at(trace: &Trace, at_ms: u64) -> BTreeMap<&str, &str> {
    let alive = trace.processes().filter(|process| {
        process.started_ms <= at_ms && process.ended_ms.is_none_or(|end| end > at_ms)
    });
    alive
        .filter_map(|process| Some((process.database.as_str(), process.sha256.as_deref()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use aegis_updates_cluster::journal::fact::Fact;
    use aegis_updates_model::base::ids::PlanId;

    use super::*;
    use crate::rules::fixtures::{fact, final_state, valid_trace};
    use crate::trace::TraceEvent;

    #[test]
    fn detects_completed_plan_with_old_binary() {
        let trace = valid_trace();
        assert_eq!(check(&trace), Vec::<String>::new());
        let mut other = valid_trace();
        for event in &mut other.events {
            if let TraceEvent::Process(process) = event
                && process.database == "n3"
            {
                process.sha256 = Some("old".to_owned());
            }
        }
        let violations = check(&other);
        assert!(violations[0].contains("n3 runs"), "{violations:?}");
        assert!(violations[1].contains("mixed cluster"), "{violations:?}");
    }

    #[test]
    fn detects_rolled_back_plan_with_new_binary() {
        let mut trace = valid_trace();
        trace.events.push(final_state(8_000, "RolledBack"));
        assert!(check(&trace)[0].contains("RolledBack and n1 runs"));
    }

    #[test]
    fn detects_completed_plan_with_old_version() {
        let mut trace = valid_trace();
        for event in &mut trace.events {
            if let TraceEvent::Health { version, .. } = event {
                *version = version.as_ref().map(|_| "1.0.0".to_owned());
            }
        }
        assert_eq!(check(&trace).len(), 3);
    }

    #[test]
    fn ignores_only_nodes_removed_before_plan_ends() {
        // Checks a trace in which n3 stays on the old binary. The arguments are the log indexes at
        // which n3 is removed and the plan completes.
        let check_with_old_n3 = |removed_index: u64, completed_index: u64| {
            let mut trace = valid_trace();
            for event in &mut trace.events {
                if let TraceEvent::Process(process) = event
                    && process.database == "n3"
                {
                    process.sha256 = Some("old".to_owned());
                }
            }
            let node = "n3".parse().unwrap();
            let end = Fact::PlanStatus {
                plan: PlanId(1),
                from: "InProgress".to_owned(),
                to: "Completed".to_owned(),
                detail: None,
            };
            let mut facts = vec![
                (removed_index, Fact::NodeRemoved { node }),
                (completed_index, end),
            ];
            facts.sort_by_key(|(index, _)| *index);
            let fact_events = facts
                .into_iter()
                .map(|(index, journal_fact)| fact(index, 2, journal_fact));
            trace.events.extend(fact_events);
            check(&trace)
        };
        assert_eq!(check_with_old_n3(60, 61), Vec::<String>::new());
        assert_eq!(check_with_old_n3(62, 61).len(), 2);
    }
}
