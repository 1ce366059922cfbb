//! Replaces the cluster tests' `support` module in the replay suite, which must be deterministic
//! and so cannot read the real clock.

use std::time::{Duration, SystemTime};

pub use crate::helpers::{
    CLUSTER, StubHost, TIMING, WAIT_TIMEOUT, admin_call, create_token, eventually,
};

/// Returns a fixed time. The replay suite has no TLS, so certificate validity does not matter.
pub fn wall_now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
}
