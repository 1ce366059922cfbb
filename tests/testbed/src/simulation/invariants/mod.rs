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

use orders::Orders;

use super::oracle::Step;

/// Checks one applied entry and records its command in `history`. Returns the name and the
/// description of the first violated invariant.
///
/// The first group of checks sees the history before the entry. The second group sees the history
/// with the entry, and compares it with the new state.
pub fn judge(step: &Step<'_>, orders: &mut Orders) -> Option<(&'static str, String)> {
    let judged = [
        ("I10", i10::judge_state(step)),
        ("I11", i11::refused_a_slot(step)),
        ("I16", i16::judge(step, orders)),
        ("I17", i17::judge(step)),
        ("I19", i19::judge(step)),
        ("I21", i21::judge(step, orders)),
        ("I22", i22::judge(step)),
        ("I23", i23::judge(step, orders)),
        ("permits", permits::judge(step)),
        ("losses", losses::judge(step)),
        ("members", members::judge(step)),
        ("holds", holds::judge(step, orders)),
        ("windows", windows::judge(step, orders)),
        ("canaries", canaries::judge(step, orders)),
        ("zones", overrides::zones_in_turn(step, orders)),
        ("corrections", corrections::judge(step, orders)),
        ("previews", previews::judge(step, orders)),
    ];
    orders.take(step);
    let obeyed = [
        ("I19", i19::stays_aborted(step, orders)),
        ("holds", holds::last_as_told(step, orders)),
        ("corrections", corrections::are_as_told(step, orders)),
        ("overrides", overrides::are_as_told(step, orders)),
    ];
    let mut judged = judged.into_iter().chain(obeyed);
    facts::judge(step)
        .or_else(|| judged.find_map(|(name, result)| result.err().map(|detail| (name, detail))))
}
