//! What the rounds need besides their world, where time is a run's own.

use std::time::{Duration, SystemTime};

pub use crate::calls::{CLUSTER, LATE, NoHost, TIMING, client, eventually, token};

/// Certificates are made and checked by nobody here.
pub fn wall_now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
}
