//! I20: no cached value below its floor is served, and a database is not stopped before the other members know what
//! was invalidated. A member is judged by the entries that it has applied: that a read waits for the newest is no part of
//! the pure floors.

use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::base::limits::CACHE_BARRIER_MAX;

use super::orders::Orders;

/// A member that has applied so many entries serves a value of this epoch.
pub fn served(orders: &Orders, applied: u64, key: &str, epoch: u64) -> Result<(), String> {
    let mut known = orders.invalidations.range(..=applied);
    let ended = known.find(|(_, said)| {
        epoch < said.epoch && (said.keys.is_empty() || said.keys.iter().any(|of| of == key))
    });
    ended.map_or(Ok(()), |(index, said)| {
        Err(format!(
            "serves {key} of epoch {epoch}, and entry {index} raised its floor to {}",
            said.epoch
        ))
    })
}

/// A restart permit is appended that was asked for at entry `asked_at`. `heard`: the other hosts that its leader hears,
/// and how far each has truly applied.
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
