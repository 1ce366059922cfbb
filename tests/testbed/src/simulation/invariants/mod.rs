//! The invariant checks of the simulation, one file per property. `docs/internals/invariants.md`
//! defines the numbered invariants (I1 to I23).
//!
//! These checks need what only the simulation can see: the cluster state before and after each log
//! entry, and the true state of each model host. The oracle calls `check` for every applied entry.
//! The model leader and hosts call the other checks at the moment they act. A check returns `Err`
//! with a description of the violation.
//!
//! Rules that need only the journal are shared with the other test suites. They are defined in
//! `crate::rules`, and `journal_rules` calls them.

pub mod approvals;
pub mod authorization;
pub mod cache_freshness;
pub mod canary_nodes;
pub mod checks_and_hooks;
pub mod client_safety;
pub mod command_history;
pub mod convergence;
pub mod edits;
pub mod final_status;
pub mod grant_membership;
pub mod health_reports;
pub mod holds;
pub mod hosts;
pub mod journal_rules;
pub mod monotonicity;
pub mod outage_tolerance;
pub mod overrides;
pub mod permits;
pub mod previews;
pub mod quorum_loss;
pub mod reversibility;
pub mod scopes;
pub mod voter_majority;
pub mod windows;
pub mod write_fence;

use self::command_history::CommandHistory;
use super::oracle::Step;

/// Checks one applied entry and records its command in `history`. Returns the name and the
/// description of the first violated invariant.
///
/// The first group of checks sees the history before the entry. The second group sees the history
/// with the entry, and compares it with the new state.
pub fn check(step: &Step<'_>, history: &mut CommandHistory) -> Option<(&'static str, String)> {
    history.record_clock_correction(step);
    let results = [
        ("I10", final_status::check_state(step)),
        ("I11", convergence::check_slot_rejection(step)),
        ("I16", approvals::check(step, history)),
        ("I17", monotonicity::check(step)),
        ("I19", write_fence::check(step)),
        ("I21", reversibility::check(step, history)),
        ("I22", outage_tolerance::check(step)),
        ("I23", authorization::check(step, history)),
        ("permits", permits::check(step)),
        ("losses", quorum_loss::check(step)),
        ("members", grant_membership::check(step)),
        ("holds", holds::check(step, history)),
        ("windows", windows::check(step, history)),
        ("canaries", canary_nodes::check(step, history)),
        ("zones", overrides::check_zone_order(step, history)),
        ("edits", edits::check(step, history)),
        ("previews", previews::check(step, history)),
    ];
    history.record(step);
    let consistency = [
        ("I19", write_fence::check_stays_aborted(step, history)),
        ("holds", holds::check_matches_history(step, history)),
        ("edits", edits::check_matches_history(step, history)),
        ("overrides", overrides::check_matches_history(step, history)),
    ];
    let mut results = results.into_iter().chain(consistency);
    journal_rules::check(step)
        .or_else(|| results.find_map(|(name, result)| result.err().map(|detail| (name, detail))))
}
