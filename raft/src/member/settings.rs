//! The parameters of `Member::start`: networking, election timing and the Raft snapshot policy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::network::{Faults, Handler, JoinFilter};
use crate::pki::Credentials;
use crate::platform::TcpListener;

/// How this member connects to its peers and serves their requests.
pub struct PeerSettings {
    /// The caller binds the listener, so that it can report a port conflict itself.
    pub listener: TcpListener,
    pub credentials: Credentials,
    /// Handles requests for paths outside `/raft/`.
    pub handler: Handler,
    /// Decides whether a member that is not in the membership yet may call the application's
    /// routes.
    pub join_filter: JoinFilter,
    /// Allows a peer without a certificate to call `/join`.
    pub anonymous_join: bool,
    /// The address that this member announces to its peers. If `None`, they use the one in the
    /// membership.
    pub advertised: Option<String>,
    /// Peer addresses that override those in the membership, by member ID.
    pub addresses: BTreeMap<u64, String>,
    /// Network fault injection. `None` in production.
    pub faults: Option<Arc<dyn Faults>>,
}

/// Raft settings that are fixed while the member runs.
#[derive(Debug, Clone)]
pub struct RaftSettings {
    pub timing: Timing,
    pub snapshots: RaftSnapshotPolicy,
}

/// The heartbeat interval and the range of the election timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

impl Timing {
    /// For one rack or zone. A leader that freezes or loses power is replaced after `election_max_ms` or more. A
    /// leader whose process exits is replaced within about 100 ms, regardless of these values.
    #[cfg(feature = "testing")]
    pub const LAN: Timing = Timing {
        heartbeat_ms: 200,
        election_min_ms: 500,
        election_max_ms: 1_000,
    };

    /// Returns the timeout for a replication request. A follower that takes longer to store entries
    /// counts as unreachable.
    pub(super) fn append_timeout(&self) -> Duration {
        Duration::from_millis(self.election_min_ms)
    }
}

/// When to build a Raft snapshot, and how much of the log to keep afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftSnapshotPolicy {
    /// Build a snapshot after this many applied entries.
    pub entries: u64,
    /// Also build one after this many bytes of log. A large snapshot raises this threshold.
    pub log_bytes: u64,
    /// The number of log entries to keep after they are included in a snapshot.
    ///
    /// Sending a snapshot to a follower does not delay log purging. Snapshots are rare, however, so
    /// the entries appended during a transfer are normally still in the log when it finishes.
    pub keep: u64,
}

impl Default for RaftSnapshotPolicy {
    fn default() -> Self {
        Self {
            entries: 1_000_000,
            log_bytes: 64 << 20,
            keep: 1_000,
        }
    }
}
