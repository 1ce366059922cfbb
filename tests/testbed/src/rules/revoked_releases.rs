//! Checks invariant I17 on a trace: the leader grants no node an update to a quarantined version,
//! unless the quarantine has been lifted. A quarantine bans a version from being installed, for
//! example because the release was revoked.
//!
//! I17 also requires that release metadata versions and cache epochs never decrease. That part
//! needs the cluster state and is checked in the simulation.

use aegis_updates_cluster::journal::fact::Fact;

use super::check_facts;
use super::journal_state::JournalState;
use crate::trace::Trace;

pub fn check(trace: &Trace) -> Vec<String> {
    check_facts(trace, check_fact)
}

/// Checks one journal fact against the state before it.
pub fn check_fact(before: &JournalState, _: u64, fact: &Fact) -> Result<(), String> {
    let Fact::Granted {
        plan, node, goal, ..
    } = fact
    else {
        return Ok(());
    };
    let version = before.plan_versions.get(plan).filter(|_| goal == "update");
    match version.filter(|version| before.quarantined.contains(*version)) {
        Some(version) => Err(format!("{node} was granted quarantined version {version}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::base::ids::PlanId;
    use aegis_updates_model::plans::spec::Kind;

    use super::*;
    use crate::rules::fixtures::{fact, valid_trace};

    #[test]
    fn detects_grant_only_while_release_is_quarantined() {
        assert_eq!(check(&valid_trace()), Vec::<String>::new());
        let created = Fact::PlanCreated {
            plan: PlanId(1),
            kind: Some(Kind::Update),
            version: Some("1.1.0".to_owned()),
        };
        let (version, sha256) = ("1.1.0".to_owned(), Digest::of(b"new"));
        let quarantined = Fact::Quarantined {
            version: version.clone(),
            sha256,
            why: "revoked".to_owned(),
        };
        let mut trace = valid_trace();
        trace.events.insert(0, fact(1, 1, created));
        trace.events.insert(1, fact(1, 1, quarantined));
        assert!(check(&trace)[0].contains("quarantined version 1.1.0"));
        let lifted = Fact::QuarantineLifted { version, sha256 };
        trace.events.insert(2, fact(1, 1, lifted));
        assert_eq!(check(&trace), Vec::<String>::new());
    }
}
