//! Checks invariant I20 in the simulation: no member serves a cached value that has been
//! invalidated, and a database is not stopped before the other members have applied pending
//! invalidations.
//!
//! Each cached value carries a cache epoch, a counter that only increases. An invalidation sets the
//! minimum epoch that may be served for some keys, or for all keys if it names none.
//!
//! Each member is checked against the log entries that it has applied. A real read also waits for
//! the newest entry, but that code is outside the layers that the simulation runs.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::CACHE_BARRIER_MAX;

use super::command_history::CommandHistory;

/// Checks that a value that a member serves was not invalidated by any entry up to index `applied`.
pub fn check_served_value(
    history: &CommandHistory,
    applied: u64,
    key: &str,
    epoch: u64,
) -> Result<(), String> {
    let mut applied_invalidations = history.invalidations.range(..=applied);
    let invalidated_by = applied_invalidations.find(|(_, invalidation)| {
        epoch < invalidation.epoch
            && (invalidation.keys.is_empty()
                || invalidation
                    .keys
                    .iter()
                    .any(|invalidated_key| invalidated_key == key))
    });
    invalidated_by.map_or(Ok(()), |(index, invalidation)| {
        Err(format!(
            "serves {key} from epoch {epoch}, but entry {index} raised its minimum epoch to {}",
            invalidation.epoch
        ))
    })
}

/// Checks the cache barrier for a restart permit, the lease that lets a host stop its database. The
/// leader may append the permit only after every reachable host has applied the invalidations up to
/// `requested_at`, the log index at which the permit was requested. The leader may stop waiting
/// after `CACHE_BARRIER_MAX`.
///
/// `reachable` lists the other hosts that the leader can reach, each with its true applied index.
pub fn check_barrier(
    history: &CommandHistory,
    requested_at: u64,
    waited_ms: u64,
    reachable: &[(NodeName, u64)],
) -> Result<(), String> {
    let required = history.invalidations.range(..=requested_at).next_back();
    let Some((required, _)) = required.filter(|_| waited_ms <= CACHE_BARRIER_MAX.0) else {
        return Ok(());
    };
    let behind = reachable.iter().find(|(_, applied)| applied < required);
    behind.map_or(Ok(()), |(behind, _)| {
        Err(format!(
            "may stop its database before {behind} has applied the invalidation of entry {required}"
        ))
    })
}
