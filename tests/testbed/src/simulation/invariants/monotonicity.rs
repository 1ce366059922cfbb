//! Checks invariant I17 in the simulation: three things never regress.
//!
//! - The versions of the release repository's metadata never decrease.
//! - A key's minimum cache epoch (`floors` in the state), below which cached values are invalid,
//!   never decreases.
//! - The revocation of a release is never removed or changed. Its time moves only in an entry that
//!   corrects the clock.
//!
//! The only exception is `TrustRepository`, with which an administrator starts over with a
//! repository. The `permits` module checks that no host is allowed to install a revoked release.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::releases::quarantine::Quarantine;

use crate::simulation::oracle::Step;

pub fn check(step: &Step<'_>) -> Result<(), String> {
    match (step.command, step.before) {
        (Command::TrustRepository(_), _) | (_, None) => Ok(()),
        (_, Some(before)) => check_no_regression(before, step.after, corrects_clock(step.facts)),
    }
}

/// Returns whether the entry that wrote `facts` corrected the clock.
pub fn corrects_clock(facts: &[Record]) -> bool {
    facts
        .iter()
        .any(|it| matches!(it.fact, Fact::ClockCorrected { .. }))
}

pub fn check_no_regression(
    before: &State,
    after: &State,
    is_clock_corrected: bool,
) -> Result<(), String> {
    let versions = |state: &State| {
        // The table holds at most one repository, under the key `()`.
        let repository = state.repositories.get(&());
        repository.map(|repository| repository.metadata.versions)
    };
    let (old_versions, new_versions) = (versions(before), versions(after));
    if let Some(old_versions) = old_versions
        && !new_versions.is_some_and(|new_versions| new_versions.may_replace(&old_versions))
    {
        return Err(format!(
            "metadata went from {old_versions:?} to {new_versions:?}"
        ));
    }
    let mut floors = before.floors.values();
    if let Some(floor) = floors.find(|floor| after.cache_floor(&floor.key) < floor.epoch) {
        return Err(format!(
            "the minimum cache epoch of {} fell below {}",
            floor.key, floor.epoch
        ));
    }
    let mut revoked = before
        .quarantine
        .values()
        .filter(|revocation| revocation.is_revoked());
    let is_kept = |revocation: &Quarantine| {
        after.quarantine.get(&revocation.sha256).is_some_and(|it| {
            let moved = Quarantine {
                since_wall_ms: it.since_wall_ms,
                ..revocation.clone()
            };
            it == revocation || (is_clock_corrected && *it == moved)
        })
    };
    match revoked.find(|revocation| !is_kept(revocation)) {
        None => Ok(()),
        Some(revocation) => Err(format!(
            "the revocation of {} was removed or changed",
            revocation.version
        )),
    }
}
