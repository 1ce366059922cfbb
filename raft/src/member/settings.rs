//! What a member is started with. No file is read here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::network::{Faults, Handler, Joining};
use crate::pki::Credentials;
use crate::platform::TcpListener;

/// How this member meets the others.
pub struct Peers {
    /// Bound by the caller, so that a busy port is the caller's error.
    pub listener: TcpListener,
    pub credentials: Credentials,
    /// Serves what is not under `/raft/`.
    pub handler: Handler,
    pub joining: Joining,
    /// Let a peer without a certificate reach `/join`.
    pub anonymous_join: bool,
    /// Where the others reach this member now; `None`: where the configuration says.
    pub advertised: Option<String>,
    /// Addresses that override what the configuration says, by member id.
    pub addresses: BTreeMap<u64, String>,
    /// `None` in production.
    pub faults: Option<Arc<dyn Faults>>,
}

/// Everything that does not change while the member runs.
#[derive(Debug, Clone)]
pub struct Settings {
    pub timing: Timing,
    pub images: ImagePolicy,
}

/// Heartbeat and election times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

impl Timing {
    /// One rack or zone. A leader whose process ends is replaced within a tenth of a second whatever stands here; one whose
    /// host lost its power, or froze, within two.
    pub const LAN: Timing = Timing {
        heartbeat_ms: 200,
        election_min_ms: 500,
        election_max_ms: 1_000,
    };
    /// Several zones: round trips of tens of milliseconds need slack.
    pub const WAN: Timing = Timing {
        heartbeat_ms: 250,
        election_min_ms: 1_000,
        election_max_ms: 2_000,
    };

    /// A follower that takes longer to store an entry is as good as silent.
    pub(super) fn append_within(&self) -> Duration {
        Duration::from_millis(self.election_min_ms)
    }

    /// The longest a leaderless gap lasts when nothing else fails: a follower's lease of
    /// `election_max`, a random timeout of up to as much again, and one round of votes.
    pub fn election_worst(&self) -> Duration {
        Duration::from_millis(self.election_max_ms * 3)
    }
}

/// When an image of the state is built, and how much log stays behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImagePolicy {
    /// Build one each so many applied entries.
    pub entries: u64,
    /// Or each so many bytes of log; more, where the image itself is large.
    pub log_bytes: u64,
    /// Entries kept behind an image. A transfer does not hold back purging, but the next image is built minutes later at the
    /// earliest, or after very many entries: what arrives while one is on its way is still there when it has landed.
    pub keep: u64,
}

impl Default for ImagePolicy {
    fn default() -> Self {
        Self {
            entries: 1_000_000,
            log_bytes: 64 << 20,
            keep: 1_000,
        }
    }
}
