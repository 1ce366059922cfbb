//! What was seen of a run, as a file that can be judged again later: JSON lines, a header first. Times are
//! milliseconds of the run's one clock, which no jump of the wall clock moves; facts keep their leader's.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_core::base::ids::{PlanId, SnapshotId};
use aegis_updates_core::journal::fact::Fact;
use serde::{Deserialize, Serialize};

/// Raised when an older reader would misread a line.
pub const FORMAT: u32 = 1;

/// What the cluster is, and which time is judged.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    pub cluster: String,
    pub nodes: Vec<String>,
    pub max_unavailable: usize,
    pub quorum_loss_grace_ms: u64,
    /// From the last fault, or from the plan's beginning, to its rest.
    pub rest_within_ms: u64,
    /// SHA-256 of what every database ran at first.
    pub installed: String,
    pub from_ms: u64,
    pub to_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "snake_case")]
pub enum Line {
    Process(Process),
    /// `version` is that of a healthy answer; without one it was not healthy from here on.
    Health {
        at_ms: u64,
        database: String,
        version: Option<String>,
    },
    Path(InstallPath),
    Plan(Plan),
    Fact(Written),
    Fault(Fault),
    /// No member answered a linearizable read in this time.
    Silence {
        from_ms: u64,
        until_ms: u64,
    },
    /// The plan's status as the API told it.
    Status {
        at_ms: u64,
        plan: String,
        status: String,
    },
    Traffic(Traffic),
    Rest(Rest),
    /// The longest time between two looks at the process list.
    Gap {
        ms: u64,
    },
    /// The entry with which a snapshot's fence went up, as the API told it.
    Fence {
        snapshot: SnapshotId,
        index: u64,
    },
    /// Somebody asked for a token of this name, which is a fenced write and needs an administrator.
    Write {
        token: String,
        status: u16,
    },
    /// An invalidation of the cache was acknowledged. In microseconds, since the next request follows at once.
    Floor {
        at_us: u64,
        key: String,
        epoch: u64,
    },
    /// A member served a cached value of this epoch.
    Served {
        asked_us: u64,
        member: String,
        key: String,
        epoch: u64,
    },
    /// Somebody asked to take a plan back that had ended; `refused` says why not.
    Back {
        plan: PlanId,
        refused: Option<String>,
    },
    /// A place was searched for secrets; `found` names them, and never quotes one.
    Searched {
        place: String,
        bytes: usize,
        found: BTreeSet<String>,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Process {
    pub database: String,
    pub pid: u32,
    pub started_ms: u64,
    pub ended_ms: Option<u64>,
    pub sha256: Option<String>,
}

/// The file that a database is started from, whenever it was another or looked otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallPath {
    pub at_ms: u64,
    pub database: String,
    /// `None`: there was no such file.
    pub sha256: Option<String>,
    pub mode: u32,
    pub owner: u32,
    pub group: u32,
}

/// A plan of the run, and what is known of its release beforehand.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    pub id: String,
    pub sha256: String,
    pub version: String,
    /// The release does what a release should, and its origin gives it.
    pub sound: bool,
    /// The release kills or spoils a database while it serves: clients meet that.
    pub harms_clients: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Written {
    pub at_ms: u64,
    pub index: u64,
    pub ordinal: u32,
    pub term: u64,
    /// On the cluster's clock that stands still in outages.
    #[serde(default)]
    pub run_ms: u64,
    #[serde(default)]
    pub actor: String,
    pub fact: Fact,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub kind: String,
    pub from_ms: u64,
    pub until_ms: u64,
    /// Daemons that could not take part.
    pub daemons: BTreeSet<String>,
    /// Databases that were hurt by it, and not by any plan.
    pub databases: BTreeSet<String>,
    /// A plan whose release is sound may fail by it.
    pub may_fail_plan: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub sent: usize,
    pub failed: usize,
    /// Some of those that failed.
    pub quoted: Vec<String>,
    pub acknowledged: usize,
    pub read_back: usize,
    pub lost: Vec<String>,
}

/// How everything stood when nothing moved any more, or patience had ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rest {
    pub at_ms: u64,
    pub plan: String,
    pub status: String,
    pub mixed: bool,
    pub next: usize,
    /// Whether each node's host lets traffic in.
    pub ready: BTreeMap<String, bool>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Tape {
    pub header: Header,
    pub lines: Vec<Line>,
}
