//! Decides whether an outage that `replication::Watch` has found is no gap in a plan's protection
//! (R22). Such an outage raises no alarm. All times are from the host's own clock (R26).

use serde::{Deserialize, Serialize};

/// A running daemon takes a sample at least this often.
const SAMPLE_GAP_MS: u64 = 3_000;
/// The databases of one host start within this time of each other.
const START_SPREAD_MS: u64 = 2_000;
/// In a longer time without samples, the peers may have served alone.
const REBOOT_MAX_MS: u64 = 300_000;

/// A time in which neither the database nor a listener received the peers' writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When a daemon found it, or would have found it if it had kept running.
    due_unix_ms: u64,
}

/// The last reboot of a host on which all of the node's peers run too.
#[derive(Debug, Clone, Copy)]
pub struct SharedReboot {
    /// The last sample of an earlier daemon.
    pub sampled_unix_ms: u64,
    pub booted_unix_ms: u64,
    /// The present time while its port is still closed.
    pub database_started_unix_ms: u64,
    /// `None` while no peer runs.
    pub first_peer_started_unix_ms: Option<u64>,
}

impl Outage {
    pub fn found(now_unix_ms: u64, last_sample_unix_ms: u64) -> Self {
        let due_unix_ms = now_unix_ms.min(last_sample_unix_ms + SAMPLE_GAP_MS);
        Self { due_unix_ms }
    }

    /// Whether it began with the shutdown, and ended before a peer could accept a write.
    pub fn is_shared_with_peers(self, reboot: SharedReboot) -> bool {
        let began_with_shutdown = reboot.sampled_unix_ms < reboot.booted_unix_ms
            && reboot.booted_unix_ms <= reboot.sampled_unix_ms + REBOOT_MAX_MS
            && reboot.sampled_unix_ms.abs_diff(self.due_unix_ms) <= SAMPLE_GAP_MS;
        let started_with_peers = reboot
            .first_peer_started_unix_ms
            .is_none_or(|peer| reboot.database_started_unix_ms <= peer + START_SPREAD_MS);
        began_with_shutdown && started_with_peers
    }
}
