//! The reports that a host commits to the Raft log about its node.
//!
//! Each report refers to a generation. Reports are numbered in the host's durable ledger, so
//! sending one twice is harmless.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::failure::Class;
use crate::base::ids::{Generation, NodeName};
use crate::data::status::LostData;
use crate::plans::findings::{FindingKind, NodeFinding};
use crate::plans::outlook::Outlook;
use crate::plans::progress::Step;
use crate::plans::spec::Binary;
use crate::plans::version;
use crate::statements::Judgement;

/// One report from a host, with the state of its database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    pub node: NodeName,
    pub generation: Generation,
    /// Increases with every report from this host. A report with the same or a lower number is a
    /// duplicate.
    pub sequence: u64,
    pub database: Database,
    pub report: Report,
    /// Accompanies data notes or a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<Outlook>,
}

/// The database as the host sees it at the moment of the report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    /// SHA-256 of the running executable; `None` when no process runs.
    pub digest: Option<Digest>,
    /// SHA-256 of the file at the install path; `None` when there is none, or it was not read yet.
    pub installed: Option<Digest>,
    pub version: Option<String>,
    pub healthy: bool,
    pub drained: bool,
}

impl Database {
    /// Returns whether the database is healthy, runs the `expected` binary and reports that
    /// binary's version.
    pub fn serves(&self, expected: &Binary) -> bool {
        let version = self.version.as_deref();
        let version = version.is_some_and(|reported| version::is_same(reported, &expected.version));
        self.healthy && self.digest == Some(expected.digest) && version
    }
}

/// The event that an `Observation` reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The preflight checks passed. `rollback_target` is the binary that a rollback would restore.
    Preflight { rollback_target: Binary },
    /// The host started a step.
    Entered(Step),
    /// In a hard fork, the database has stopped and stays down until the host gets a start permit.
    Stopped,
    /// Findings of the data checks. `pause` is set if replicated writes were dropped.
    Data {
        notes: Vec<String>,
        /// The kind of each note.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        kinds: Vec<FindingKind>,
        pause: bool,
    },
    /// The newest generation ended with this result, and no older one is running on the host.
    /// `used_restart_permit` is set if the generation acted on its restart permit.
    #[serde(rename = "Answered")]
    Finished {
        #[serde(rename = "answer")]
        outcome: IntentResult,
        #[serde(rename = "acted")]
        used_restart_permit: bool,
    },
    /// An event outside any generation, such as an external change or an action taken while
    /// isolated.
    Noticed(Notice),
    /// How clients' statements fare on the release.
    Statements(Judgement),
    /// The rollback has shown that the host caused the failure: it succeeded only without the host's
    /// firewall rules, or the previous binary failed to start too.
    SteppedAside,
}

impl Report {
    pub fn data(findings: Vec<NodeFinding>, pause: bool) -> Self {
        let (notes, kinds) = NodeFinding::split(findings);
        Self::Data {
            notes,
            kinds,
            pause,
        }
    }
}

/// The result of one generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntentResult {
    /// The binary is stored on the host and verified.
    Staged,
    /// The database was already healthy on the target binary, so no restart was needed.
    #[serde(rename = "AlreadyThere")]
    AlreadyOnTarget,
    Updated {
        rejoin: Rejoin,
    },
    RolledBack {
        rejoin: Rejoin,
    },
    /// The host reverted the node on its own, because it could not get or use a permit in time.
    #[serde(rename = "Returned")]
    GrantReturned {
        reason: String,
    },
    /// The leader allowed the rollback because the node was unhealthy, but the host found it
    /// healthy and did nothing. The rollback now counts against the limit on unavailable nodes.
    Recovered,
    /// The node is back in rotation after a drain.
    Undrained,
    /// The host reverted the node at the leader's request.
    Reverted,
    Failed {
        step: Step,
        class: Class,
        detail: String,
    },
}

/// How the host confirmed that the node is serving again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rejoin {
    /// Confirmed through the node's peers.
    Peers,
    /// Confirmed only by the node's own health check. This weaker check is used in a rollback, or
    /// if no other node is healthy.
    #[serde(rename = "self")]
    SelfCheck,
}

/// An event that a host reports outside any generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// The running process or the installed file differs from what the host's ledger records.
    ExternalChange { detail: String },
    /// The host acted on its own, either without a quorum or outside any plan.
    ActedIsolated { detail: String },
    /// The database's health, digest or version changed.
    Changed,
    /// The node lost data without an operator's consent.
    DataLost(LostData),
    /// The database exited during a plan, without a confirmed save.
    Exited(UnsavedExit),
}

/// How a database exited without a confirmed save.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum UnsavedExit {
    /// Nothing is known to have asked it to stop.
    Crash,
    /// The data checks saw no save, whatever ended the process.
    Unconfirmed,
}

impl IntentResult {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Staged => "staged",
            Self::AlreadyOnTarget => "already_there",
            Self::Updated { .. } => "updated",
            Self::RolledBack { .. } => "rolled_back",
            Self::GrantReturned { .. } => "returned",
            Self::Recovered => "recovered",
            Self::Undrained => "undrained",
            Self::Reverted => "reverted",
            Self::Failed { .. } => "failed",
        }
    }
}
