//! Checks invariant I9 on a trace (the recorded events of a test run): the path at which a
//! database's binary is installed always holds a complete old or new binary, with its original mode
//! and owner. A path that was never observed also counts as a violation.

use std::collections::BTreeMap;

use crate::trace::{InstallPath, Trace, TraceEvent};

pub fn check(trace: &Trace) -> Vec<String> {
    let mut first_observations: BTreeMap<&str, &InstallPath> = BTreeMap::new();
    let mut violations = Vec::new();
    for event in &trace.events {
        let TraceEvent::Path(path) = event else {
            continue;
        };
        let name = path.database.as_str();
        let is_known_binary = path.sha256.as_ref().is_some_and(|sha256| {
            *sha256 == trace.header.initial_sha256
                || trace.plans().any(|plan| plan.sha256 == *sha256)
        });
        if !is_known_binary {
            violations.push(format!(
                "the install path of {name} held {:?} at {}",
                path.sha256, path.at_ms
            ));
            continue;
        }
        let initial = first_observations.entry(name).or_insert(path);
        let unchanged =
            (path.mode, path.owner, path.group) == (initial.mode, initial.owner, initial.group);
        if !unchanged {
            violations.push(format!(
                "the binary of {name} at {} has mode {:o} and owner {}:{}, but had {:o} and {}:{}",
                path.at_ms,
                path.mode,
                path.owner,
                path.group,
                initial.mode,
                initial.owner,
                initial.group
            ));
        }
    }
    let unobserved = trace.header.nodes.iter();
    let unobserved = unobserved.filter(|name| !first_observations.contains_key(name.as_str()));
    violations.extend(unobserved.map(|name| format!("{name}'s install path was never observed")));
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{path, valid_trace};

    #[test]
    fn detects_unknown_file_missing_file_and_changed_mode() {
        for (sha256, mode, message) in [
            (Some("half"), 0o755, "held Some"),
            (None, 0o755, "held None"),
            (Some("new"), 0o4755, "has mode"),
        ] {
            let mut trace = valid_trace();
            assert_eq!(check(&trace), Vec::<String>::new());
            trace.events.push(path(4_000, "n1", sha256, mode));
            assert!(check(&trace)[0].contains(message), "{message}");
        }
    }

    #[test]
    fn detects_unobserved_path() {
        let mut trace = valid_trace();
        trace
            .events
            .retain(|event| !matches!(event, TraceEvent::Path(path) if path.database == "n3"));
        assert!(check(&trace)[0].contains("never observed"));
    }
}
