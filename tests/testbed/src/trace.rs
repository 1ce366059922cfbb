//! The trace format. A trace holds everything that was observed in a run with real daemons, so that
//! `rules` can check the invariants on it, also later from a file. The file is in JSON Lines
//! format: a header, then one event per line. The key `line` holds the kind of event, and
//! `serde(rename)` gives the names in the file that differ from those in the code.
//!
//! Times come from the run's monotonic `Clock`, except that journal facts keep the leader's
//! timestamps.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::{PlanId, SnapshotId};
use serde::{Deserialize, Serialize};

/// The format version. Increase it if an older reader would misinterpret an event.
pub const FORMAT: u32 = 1;

/// Describes the cluster and the time range to check.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    /// A description of the cluster, for readers of the file.
    pub cluster: String,
    pub nodes: Vec<String>,
    pub max_unavailable: usize,
    pub quorum_loss_grace_ms: u64,
    /// How soon a plan must end or pause, measured from the last fault or from `from_ms`.
    #[serde(rename = "rest_within_ms")]
    pub settle_within_ms: u64,
    /// SHA-256 of the binary that every database ran initially.
    #[serde(rename = "installed")]
    pub initial_sha256: String,
    pub from_ms: u64,
    pub to_ms: u64,
}

/// One event in a trace.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "snake_case")]
pub enum TraceEvent {
    Process(Process),
    /// A database's health changed. `version` is what it reports if healthy, and `None` otherwise.
    Health {
        at_ms: u64,
        database: String,
        version: Option<String>,
    },
    Path(InstallPath),
    Plan(Plan),
    Fact(FactEntry),
    Fault(Fault),
    /// No member responded to a linearizable read during this period.
    #[serde(rename = "silence")]
    Outage {
        from_ms: u64,
        until_ms: u64,
    },
    /// The plan's status as reported by the API.
    Status {
        at_ms: u64,
        plan: String,
        status: String,
    },
    Traffic(Traffic),
    #[serde(rename = "rest")]
    FinalState(FinalState),
    /// The longest time between two scans of the process list.
    #[serde(rename = "gap")]
    ScanGap {
        ms: u64,
    },
    /// The log index at which a state snapshot raised its write fence, as reported by the API. The
    /// fence blocks changes to operator-managed state until the snapshot ends.
    Fence {
        snapshot: SnapshotId,
        index: u64,
    },
    /// A client requested a token with this name and got this HTTP status. Creating a token needs
    /// the admin role and is blocked by the write fence.
    #[serde(rename = "write")]
    TokenRequested {
        token: String,
        status: u16,
    },
    /// A cache invalidation was acknowledged, so values of `key` from before the cache epoch
    /// `epoch` (a counter) are stale. The time is in microseconds, because the next request follows
    /// immediately.
    #[serde(rename = "floor")]
    CacheInvalidated {
        at_us: u64,
        key: String,
        epoch: u64,
    },
    /// A member served a cached value from this cache epoch, for a request sent at `requested_us`.
    #[serde(rename = "served")]
    CacheServed {
        #[serde(rename = "asked_us")]
        requested_us: u64,
        member: String,
        key: String,
        epoch: u64,
    },
    /// A client requested a rollback of a finished plan. `error_code` is set if it was rejected.
    #[serde(rename = "back")]
    RollbackRequested {
        plan: PlanId,
        #[serde(rename = "refused")]
        error_code: Option<String>,
    },
    /// A location was searched for secrets. `found` holds their names, never their values.
    #[serde(rename = "searched")]
    SecretSearch {
        place: String,
        bytes: usize,
        found: BTreeSet<String>,
    },
}

/// A database process, with the digest of the binary that it ran.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Process {
    pub database: String,
    pub pid: u32,
    pub started_ms: u64,
    pub ended_ms: Option<u64>,
    pub sha256: Option<String>,
}

/// The state of the file at a database's install path. Recorded initially and on every change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallPath {
    pub at_ms: u64,
    pub database: String,
    /// `None` if the file did not exist.
    pub sha256: Option<String>,
    pub mode: u32,
    pub owner: u32,
    pub group: u32,
    /// Whether the start lock's file was next to the binary.
    #[serde(default)]
    pub has_lock_file: bool,
}

/// A plan of the run, and what the test knows about its release in advance.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub id: String,
    pub sha256: String,
    pub version: String,
    /// Whether the release works correctly and can be downloaded.
    #[serde(rename = "sound")]
    pub release_works: bool,
    /// Whether the release crashes or breaks a serving database, so that client requests may fail.
    pub harms_clients: bool,
}

/// A journal fact with its log position and timestamps.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FactEntry {
    pub at_ms: u64,
    pub index: u64,
    pub ordinal: u32,
    pub term: u64,
    /// The replicated clock, which advances only while the cluster has a quorum.
    #[serde(default)]
    pub run_ms: u64,
    #[serde(default)]
    pub actor: String,
    pub fact: Fact,
}

/// A fault that the test injected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub kind: String,
    pub from_ms: u64,
    pub until_ms: u64,
    /// The daemons that the fault made unavailable.
    pub daemons: BTreeSet<String>,
    /// The databases that the fault disrupted, independently of any plan.
    pub databases: BTreeSet<String>,
    /// Whether the fault may cause a plan with a working release to fail.
    pub may_fail_plan: bool,
}

/// The totals of the client requests and of the read-back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub sent: usize,
    pub failed: usize,
    /// A sample of the failed requests.
    #[serde(rename = "quoted")]
    pub failure_samples: Vec<String>,
    pub acknowledged: usize,
    pub read_back: usize,
    pub lost: Vec<String>,
}

/// The state of a plan and its hosts after the plan stopped making progress, or after the wait
/// timed out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalState {
    pub at_ms: u64,
    pub plan: String,
    pub status: String,
    /// Whether the API reported mixed versions.
    pub mixed: bool,
    /// The number of next steps that the API suggested.
    #[serde(rename = "next")]
    pub next_steps: usize,
    /// Whether each node's host reported ready.
    pub ready: BTreeMap<String, bool>,
}

/// Everything that was observed in one run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Trace {
    pub header: Header,
    pub events: Vec<TraceEvent>,
}
