//! Checks invariant I10 on a trace (the recorded events of a test run): an update plan's final
//! status matches the observed processes.
//!
//! `Completed` requires the plan's version and binary on every node, and `RolledBack` requires the
//! binary on none. Mixed versions are allowed only with `Failed` or `Cancelled`, and the API must
//! then report them and suggest next steps.

use std::collections::{BTreeMap, BTreeSet};

use crate::trace::{FinalState, Plan, Trace};

pub fn check(trace: &Trace) -> Vec<String> {
    let mut found = Vec::new();
    for rest in trace.final_states() {
        match trace.plans().find(|plan| plan.id == rest.plan) {
            Some(plan) => found.extend(ended(trace, rest, plan)),
            None => found.push(format!("{} is not described in the trace", rest.plan)),
        }
    }
    found
}

fn ended(trace: &Trace, rest: &FinalState, plan: &Plan) -> Vec<String> {
    let nodes = trace.nodes_of(&rest.plan);
    let mut running = running_at(trace, rest.at_ms);
    // Ignore nodes that are not part of the plan.
    running.retain(|name, _| nodes.contains(name));
    let mut found = Vec::new();
    for name in nodes {
        let sha256 = running.get(name).copied();
        let version = trace.version_at(name, rest.at_ms);
        let runs_release = sha256 == Some(plan.sha256.as_str());
        let wrong = match rest.status.as_str() {
            "Completed" => !runs_release || version != Some(plan.version.as_str()),
            "RolledBack" => runs_release,
            _ => false,
        };
        if wrong {
            found.push(format!(
                "{} is {} and {name} runs {sha256:?} as {version:?}",
                plan.id, rest.status
            ));
        }
    }
    let digests: BTreeSet<&str> = running.values().copied().collect();
    let ended_mixed = ["Failed", "Cancelled"].contains(&rest.status.as_str());
    let is_final = ended_mixed || ["Completed", "RolledBack"].contains(&rest.status.as_str());
    if is_final && digests.len() > 1 && !(ended_mixed && rest.mixed && rest.next > 0) {
        found.push(format!(
            "{} is {} on a mixed cluster, but reported mixed={} and {} next steps",
            plan.id, rest.status, rest.mixed, rest.next
        ));
    }
    found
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
    use aegis_updates_core::base::ids::PlanId;
    use aegis_updates_core::journal::fact::Fact;

    use super::*;
    use crate::rules::fixtures::{fact, final_state, valid_trace};
    use crate::trace::TraceEvent;

    #[test]
    fn detects_completed_plan_with_old_binary() {
        let trace = valid_trace();
        assert_eq!(check(&trace), Vec::<String>::new());
        let mut other = valid_trace();
        for line in &mut other.events {
            if let TraceEvent::Process(process) = line
                && process.database == "n3"
            {
                process.sha256 = Some("old".to_owned());
            }
        }
        let found = check(&other);
        assert!(found[0].contains("n3 runs"), "{found:?}");
        assert!(found[1].contains("mixed cluster"), "{found:?}");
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
        for line in &mut trace.events {
            if let TraceEvent::Health { version, .. } = line {
                *version = version.as_ref().map(|_| "1.0.0".to_owned());
            }
        }
        assert_eq!(check(&trace).len(), 3);
    }

    #[test]
    fn ignores_only_nodes_removed_before_plan_ends() {
        let on_old = |removed: u64, ended: u64| {
            let mut trace = valid_trace();
            for line in &mut trace.events {
                if let TraceEvent::Process(process) = line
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
            let mut facts = vec![(removed, Fact::NodeRemoved { node }), (ended, end)];
            facts.sort_by_key(|(index, _)| *index);
            let lines = facts.into_iter().map(|(index, of)| fact(index, 2, of));
            trace.events.extend(lines);
            check(&trace)
        };
        assert_eq!(on_old(60, 61), Vec::<String>::new());
        assert_eq!(on_old(62, 61).len(), 2);
    }
}
