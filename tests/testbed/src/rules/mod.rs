//! Checks for the invariants that `docs/internals/invariants.md` numbers I1 to I23. Each module
//! checks one invariant, except the helpers `journal_state` and `fixtures`, and `scenario`, which
//! checks what one particular run expects.
//!
//! A module's `check` function examines a trace, the events of one test run as recorded from
//! outside the daemons, and returns one message per violation. Each has a test in which a
//! deliberately corrupted trace makes it fail.
//!
//! Some modules also export checks that need no trace, and `plan_outcome` and `state_digest` have
//! only those. `check_fact` evaluates one journal fact against the `JournalState` before it. The
//! simulation and the chaos tests call these too, so all suites share one implementation.

pub mod journal_state;

pub mod access_control;
mod approvals;
pub mod at_most_once;
mod atomic_install;
mod cache_invalidation;
mod client_traffic;
pub mod final_status;
pub mod leader_last;
mod liveness;
pub mod max_unavailable;
pub mod min_available;
pub mod other_nodes_healthy;
pub mod plan_outcome;
mod point_of_no_return;
pub mod quorum_loss;
pub mod revoked_releases;
#[cfg(feature = "testing")]
pub mod scenario;
pub mod single_generation;
pub mod state_digest;
pub mod verified_binaries;
pub mod write_fence;

#[cfg(test)]
pub mod fixtures;

use aegis_updates_cluster::journal::fact::Fact;

use self::journal_state::JournalState;
use crate::trace::Trace;

/// A check of one journal fact, given the preceding state and the term of the fact's entry.
type FactRule = fn(&JournalState, u64, &Fact) -> Result<(), String>;

const FACT_RULES: [(&str, FactRule); 6] = [
    ("I1", min_available::check_fact),
    ("I3", other_nodes_healthy::check_fact),
    ("I4", leader_last::check_fact),
    ("I7", single_generation::check_fact),
    ("I8", at_most_once::check_fact),
    ("I17", revoked_releases::check_fact),
];

/// Returns the number of the first invariant that `fact` violates, with a message.
pub fn first_violation(
    before: &JournalState,
    term: u64,
    fact: &Fact,
) -> Option<(&'static str, String)> {
    let rules = FACT_RULES.into_iter();
    rules
        .filter_map(|(name, rule)| Some((name, rule(before, term, fact).err()?)))
        .next()
}

/// Replays all facts of a trace through one rule and returns the violations.
fn check_facts(trace: &Trace, rule: FactRule) -> Vec<String> {
    let mut state = JournalState::new(trace.strategy());
    let mut messages = Vec::new();
    for entry in trace.all_facts() {
        let result = rule(&state, entry.term, &entry.fact);
        messages.extend(
            result
                .err()
                .map(|why| format!("{why} (entry {})", entry.index)),
        );
        state.apply(entry.term, &entry.fact);
    }
    messages
}

/// A check of a whole trace. Returns one message per violation.
type Rule = fn(&Trace) -> Vec<String>;

const RULES: [(&str, Rule); 18] = [
    ("I1", min_available::check),
    ("I2", max_unavailable::check),
    ("I3", other_nodes_healthy::check),
    ("I4", leader_last::check),
    ("I5", verified_binaries::check),
    ("I7", single_generation::check),
    ("I8", at_most_once::check),
    ("I9", atomic_install::check),
    ("I10", final_status::check),
    ("I11", liveness::check),
    ("I16", approvals::check),
    ("I17", revoked_releases::check),
    ("I18", client_traffic::check),
    ("I19", write_fence::check),
    ("I20", cache_invalidation::check),
    ("I21", point_of_no_return::check),
    ("I22", quorum_loss::check),
    ("I23", access_control::check),
];

/// Runs every rule and returns each invariant's number with its violations.
pub fn check_all(trace: &Trace) -> Vec<(&'static str, Vec<String>)> {
    RULES.map(|(name, rule)| (name, rule(trace))).into()
}

/// Returns all violations, each prefixed with its invariant's number.
pub fn violations(trace: &Trace) -> Vec<String> {
    let prefix_with_name = |(name, messages): (&str, Vec<String>)| {
        messages
            .into_iter()
            .map(move |violation| format!("{name}: {violation}"))
            .collect::<Vec<_>>()
    };
    check_all(trace)
        .into_iter()
        .flat_map(prefix_with_name)
        .collect()
}
