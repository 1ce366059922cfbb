//! I20: no member serves a cached value from before its key's minimum cache epoch, and a database
//! is not stopped before the other members have applied pending invalidations.
//!
//! Each member is checked against the entries that it has applied. A real read also waits for the
//! newest entry, but that code is outside the layers that the simulation runs.

use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::base::limits::CACHE_BARRIER_MAX;

use super::orders::Orders;

/// Checks that a value that a member serves was not invalidated by any entry up to index `applied`.
pub fn served(orders: &Orders, applied: u64, key: &str, epoch: u64) -> Result<(), String> {
    let mut known = orders.invalidations.range(..=applied);
    let ended = known.find(|(_, said)| {
        epoch < said.epoch && (said.keys.is_empty() || said.keys.iter().any(|of| of == key))
    });
    ended.map_or(Ok(()), |(index, said)| {
        Err(format!(
            "serves {key} from epoch {epoch}, but entry {index} raised its minimum epoch to {}",
            said.epoch
        ))
    })
}

/// Checks that the leader appends a restart permit only after every reachable host has applied the
/// invalidations up to `requested_at`, the log index at which the permit was requested. The leader
/// may stop waiting after `CACHE_BARRIER_MAX`.
///
/// `reachable` lists the other hosts that the leader can reach, each with its true applied index.
pub fn barrier(
    orders: &Orders,
    asked_at: u64,
    waited_ms: u64,
    heard: &[(NodeName, u64)],
) -> Result<(), String> {
    let owed = orders.invalidations.range(..=asked_at).next_back();
    let Some((owed, _)) = owed.filter(|_| waited_ms <= CACHE_BARRIER_MAX.0) else {
        return Ok(());
    };
    let behind = heard.iter().find(|(_, applied)| applied < owed);
    behind.map_or(Ok(()), |(behind, _)| {
        Err(format!(
            "may stop its database before {behind} has applied the invalidation of entry {owed}"
        ))
    })
}
