//! Decides whether a database outage during a plan was harmless, because all of the node's peers were
//! down too.
//!
//! While a database is down, the listener process normally stores the writes that peers replicate to
//! it. An *outage* is a period in which neither was running, and the daemon reports it as a possible
//! loss of writes. But if all nodes share one host and that host reboots, no peer can accept a write
//! either. The daemon then withdraws its report.
//!
//! The daemon detects an outage through *samples*, its periodic checks of the database and the
//! listener. All times come from this host's own clock, so they are comparable.

use serde::{Deserialize, Serialize};

/// A running daemon takes a sample at least this often.
const SAMPLE_GAP_MS: u64 = 3_000;
/// Databases that start within this time of each other after a boot count as having started together.
const START_SPREAD_MS: u64 = 2_000;
/// The longest time from the last sample to the boot that still counts as one reboot. After a longer
/// gap, the daemon may have stopped well before the host did, and the peers may have accepted writes
/// meanwhile.
const REBOOT_MAX_MS: u64 = 300_000;

/// A period in which neither the database nor a listener received the peers' writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// Approximately when the outage began. This is normally the time of the sample that detected it. If
    /// the daemon was down too and missed samples, it is the time at which the first missed sample was due.
    due_unix_ms: u64,
}

/// The times around the last reboot of a host that runs this node and all of its peers.
#[derive(Debug, Clone, Copy)]
pub struct SharedReboot {
    /// When the previous daemon process took its last sample.
    pub sampled_unix_ms: u64,
    pub booted_unix_ms: u64,
    /// When this node's database started after the boot. While its port is still closed, this is the
    /// current time.
    pub database_started_unix_ms: u64,
    /// When the first of the peers started after the boot. `None` while no peer runs.
    pub first_peer_started_unix_ms: Option<u64>,
}

impl Outage {
    /// Records an outage that the sample at `now_unix_ms` has detected. The preceding sample was taken
    /// at `last_sample_unix_ms`.
    pub fn found(now_unix_ms: u64, last_sample_unix_ms: u64) -> Self {
        let due_unix_ms = now_unix_ms.min(last_sample_unix_ms + SAMPLE_GAP_MS);
        Self { due_unix_ms }
    }

    /// Whether the peers were down for the whole outage, so that the node cannot have missed a write.
    /// The outage must have begun with the host's shutdown, and no peer may have started noticeably
    /// before this node's database.
    pub fn is_shared_with_peers(self, reboot: SharedReboot) -> bool {
        // The outage began with the shutdown if the host booted soon after the previous daemon's last
        // sample, and the outage began within one sampling interval of that sample.
        let began_with_shutdown = reboot.sampled_unix_ms < reboot.booted_unix_ms
            && reboot.booted_unix_ms <= reboot.sampled_unix_ms + REBOOT_MAX_MS
            && reboot.sampled_unix_ms.abs_diff(self.due_unix_ms) <= SAMPLE_GAP_MS;
        let started_with_peers = reboot
            .first_peer_started_unix_ms
            .is_none_or(|peer| reboot.database_started_unix_ms <= peer + START_SPREAD_MS);
        began_with_shutdown && started_with_peers
    }
}
