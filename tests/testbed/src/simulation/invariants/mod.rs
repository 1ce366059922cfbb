//! The invariant checks of the simulation, one file per property. `docs/internals/invariants.md`
//! defines the numbered invariants (I1 to I23).
//!
//! These checks need what only the simulation can see: the cluster state before and after each log
//! entry, and the true state of each model host. The oracle (the simulation's observer) calls
//! `check` for every applied entry. The model leader and hosts call the other checks at the moment
//! they act. A check returns `Err` with a description of the violation.
//!
//! Rules that need only the journal are shared with the other test suites. They are defined in the
//! testbed crate, and `journal_rules` calls them.

pub mod canaries;
pub mod corrections;
pub mod facts;
pub mod hearsay;
pub mod holds;
pub mod hosts;
pub mod i10;
pub mod i11;
pub mod i16;
pub mod i17;
pub mod i18;
pub mod i19;
pub mod i20;
pub mod i21;
pub mod i22;
pub mod i23;
pub mod losses;
pub mod members;
pub mod orders;
pub mod overrides;
pub mod permits;
pub mod previews;
pub mod programs;
pub mod scopes;
pub mod voters;
pub mod windows;

use orders::CommandHistory;

use super::oracle::Step;

/// Checks one applied entry and records its command in `history`. Returns the name and the
/// description of the first violated invariant.
///
/// The first group of checks sees the history before the entry. The second group sees the history
/// with the entry, and compares it with the new state.
pub fn check(step: &Step<'_>, history: &mut CommandHistory) -> Option<(&'static str, String)> {
    let results = [
        ("I10", i10::check_state(step)),
        ("I11", i11::check_slot_rejection(step)),
        ("I16", i16::check(step, history)),
        ("I17", i17::check(step)),
        ("I19", i19::check(step)),
        ("I21", i21::check(step, history)),
        ("I22", i22::check(step)),
        ("I23", i23::check(step, history)),
        ("permits", permits::check(step)),
        ("losses", losses::check(step)),
        ("members", members::check(step)),
        ("holds", holds::check(step, history)),
        ("windows", windows::check(step, history)),
        ("canaries", canaries::check(step, history)),
        ("zones", overrides::check_zone_order(step, history)),
        ("corrections", corrections::check(step, history)),
        ("previews", previews::check(step, history)),
    ];
    history.record(step);
    let consistency = [
        ("I19", i19::check_stays_aborted(step, history)),
        ("holds", holds::check_matches_history(step, history)),
        (
            "corrections",
            corrections::check_matches_history(step, history),
        ),
        ("overrides", overrides::check_matches_history(step, history)),
    ];
    let mut results = results.into_iter().chain(consistency);
    facts::check(step)
        .or_else(|| results.find_map(|(name, result)| result.err().map(|detail| (name, detail))))
}
