//! Checks invariant I9 on a trace: the path at which a database's binary is installed always holds
//! a complete old or new binary, with its original mode and owner. A path that was never observed
//! also counts as a violation.
//!
//! The start lock removes the execute permission while data is copied or restored. Its file must
//! exist meanwhile, and the permission must be back at the end.

use std::collections::BTreeMap;

use crate::trace::{InstallPath, Trace, TraceEvent};

const EXECUTE_BITS: u32 = 0o111;

pub fn check(trace: &Trace) -> Vec<String> {
    let mut first_observations: BTreeMap<&str, &InstallPath> = BTreeMap::new();
    let mut locked = BTreeMap::new();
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
        let is_locked = path.has_lock_file && path.mode == initial.mode & !EXECUTE_BITS;
        locked.insert(name, is_locked);
        let unchanged = (is_locked || path.mode == initial.mode)
            && (path.owner, path.group) == (initial.owner, initial.group);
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
    locked.retain(|_, is_locked| *is_locked);
    violations.extend(
        locked
            .keys()
            .map(|name| format!("the binary of {name} is still locked")),
    );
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
            (Some("new"), 0o644, "has mode"),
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

    #[test]
    fn start_lock_may_only_remove_execute_permission_temporarily() {
        let locked = |mode| {
            let mut event = path(4_000, "n1", Some("new"), mode);
            if let TraceEvent::Path(observed) = &mut event {
                observed.has_lock_file = true;
            }
            event
        };
        let mut trace = valid_trace();
        trace.events.push(locked(0o644));
        assert!(check(&trace)[0].contains("still locked"));
        trace.events.push(path(4_000, "n1", Some("new"), 0o755));
        assert_eq!(check(&trace), Vec::<String>::new());
        trace.events.push(locked(0o666));
        assert!(check(&trace)[0].contains("has mode"));
    }
}
