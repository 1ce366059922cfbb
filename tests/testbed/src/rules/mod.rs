//! Checks for the invariants in `docs/internals/invariants.md`, one module per invariant.
//!
//! A module's `check` function examines the whole trace of a run, which is recorded from outside
//! the daemons, and returns one message per violation. Each has a test in which a deliberately
//! corrupted trace makes it fail.
//!
//! Some modules also export checks that need no trace. `check_fact` evaluates one journal fact
//! against the `JournalState` before it. The simulation, its explorer and the chaos tests call
//! these too, so all suites share one implementation.

pub mod standing;

pub mod ended;
pub mod i01;
pub mod i02;
pub mod i03;
pub mod i04;
pub mod i05;
pub mod i07;
pub mod i08;
mod i09;
pub mod i10;
mod i11;
pub mod i14;
mod i16;
pub mod i17;
mod i18;
pub mod i19;
mod i20;
mod i21;
pub mod i22;
pub mod i23;

#[cfg(test)]
pub mod fabricated;

use aegis_updates_core::journal::fact::Fact;
use standing::JournalState;

use crate::tape::Trace;

/// A check of one journal fact, given the preceding state and the term of the fact's entry.
type FactRule = fn(&JournalState, u64, &Fact) -> Result<(), String>;

const FACT_RULES: [(&str, FactRule); 6] = [
    ("I1", i01::check_fact),
    ("I3", i03::check_fact),
    ("I4", i04::check_fact),
    ("I7", i07::check_fact),
    ("I8", i08::check_fact),
    ("I17", i17::check_fact),
];

/// Returns the number of the first invariant that `fact` violates, with a message.
pub fn first_violation(
    before: &JournalState,
    term: u64,
    fact: &Fact,
) -> Option<(&'static str, String)> {
    let checked = FACT_RULES.into_iter();
    checked
        .filter_map(|(name, rule)| Some((name, rule(before, term, fact).err()?)))
        .next()
}

/// Replays all facts of a trace through one rule and returns the violations.
fn check_facts(trace: &Trace, rule: FactRule) -> Vec<String> {
    let mut standing = JournalState::new(trace.strategy());
    let mut found = Vec::new();
    for entry in trace.all_facts() {
        let checked = rule(&standing, entry.term, &entry.fact);
        found.extend(
            checked
                .err()
                .map(|why| format!("{why} (entry {})", entry.index)),
        );
        standing.apply(entry.term, &entry.fact);
    }
    found
}

/// A check of a whole trace. Returns one message per violation.
type Rule = fn(&Trace) -> Vec<String>;

const RULES: [(&str, Rule); 18] = [
    ("I1", i01::check),
    ("I2", i02::check),
    ("I3", i03::check),
    ("I4", i04::check),
    ("I5", i05::check),
    ("I7", i07::check),
    ("I8", i08::check),
    ("I9", i09::check),
    ("I10", i10::check),
    ("I11", i11::check),
    ("I16", i16::check),
    ("I17", i17::check),
    ("I18", i18::check),
    ("I19", i19::check),
    ("I20", i20::check),
    ("I21", i21::check),
    ("I22", i22::check),
    ("I23", i23::check),
];

/// Runs every rule and returns each invariant's number with its violations.
pub fn check_all(trace: &Trace) -> Vec<(&'static str, Vec<String>)> {
    RULES.map(|(name, rule)| (name, rule(trace))).into()
}

/// Returns all violations, each prefixed with its invariant's number.
pub fn violations(trace: &Trace) -> Vec<String> {
    let named = |(name, found): (&str, Vec<String>)| {
        found
            .into_iter()
            .map(move |violation| format!("{name}: {violation}"))
            .collect::<Vec<_>>()
    };
    check_all(trace).into_iter().flat_map(named).collect()
}
