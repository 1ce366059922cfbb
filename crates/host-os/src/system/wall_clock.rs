//! The host's wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

#[expect(
    clippy::disallowed_methods,
    reason = "copies expire by the host's clock, as their files are dated by it"
)]
pub fn unix_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.map_or(0, |it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX))
}
