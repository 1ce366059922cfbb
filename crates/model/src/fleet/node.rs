//! A node's row in the replicated state. A node is one database and the daemon on its host.
//!
//! The row tracks the node's intent, the permits that its host holds, and its slot.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::intent::{Intent, Permit, PermitKind};
use super::label::Label;
use super::observation::{Database, IntentResult};
use crate::base::digest::Digest;
use crate::base::ids::{Generation, MemberId, NodeName, PlanId};
use crate::data::status::LostData;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub name: NodeName,
    pub member: MemberId,
    /// The database's address: `http://host:port`.
    pub address: String,
    /// The address of the daemon's HTTP API.
    pub api: String,
    /// The address of the daemon's Raft listener: `host:port`.
    pub peer: String,
    pub zone: Option<String>,
    /// Label values by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<NodeName, NodeName>,
    /// SHA-256 of its member's public key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Digest>,
    /// The daemon monitors the database but never changes it, because an operator has not run `node
    /// arm` yet. Stored as `watched`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "watched")]
    pub observe_only: bool,
    /// The generation of the newest intent. It is retained after the intent is removed.
    pub generation: Generation,
    pub intent: Option<Intent>,
    /// The permits accepted since the host last reported the result of its newest generation.
    #[serde(rename = "open")]
    pub open_permits: Vec<Permit>,
    /// The host's result for `generation`, once it is reported.
    #[serde(rename = "answered")]
    pub result: Option<ReportedResult>,
    /// The sequence number of the host's newest report.
    pub sequence: u64,
    /// The database as the host last reported it.
    pub database: Database,
    pub slot: Option<Slot>,
    /// Describes a change made outside aegis-updates that no operator has accepted.
    #[serde(rename = "drifted")]
    pub drift: Option<String>,
    /// The digest of an externally installed binary that an operator accepted, and that may
    /// therefore be started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "accepted")]
    pub accepted_digest: Option<Digest>,
    /// The node's position in a hard fork whose result the host has not reported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutover: Option<Cutover>,
    /// Set from `node mark-down` until the node is back on a release that the cluster runs. Its
    /// host keeps it out of rotation meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marked_down: Option<MarkedDown>,
    /// The losses that no operator has accepted or acknowledged, one per model and cause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<LostData>,
    /// The plans in which those losses happened.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_in: BTreeSet<PlanId>,
}

/// An operator's statement that a host is down until further notice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkedDown {
    pub by: String,
    pub reason: String,
}

/// The state of a database between its stop and its start in a hard fork.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cutover {
    Stopped,
    /// The host has a start permit, so the database may already be running this binary.
    MayStart(Digest),
}

/// One unit of the disruption budget, `max_unavailable`. A plan may take a node down only while the
/// node holds a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub plan: PlanId,
    /// Whether the node was healthy when it got the slot.
    pub was_healthy: bool,
    /// The binary that the database was running when it got the slot. If it still runs that binary,
    /// it counts as untouched.
    #[serde(rename = "ran")]
    pub initial_digest: Option<Digest>,
    /// When the node got the slot, on the replicated run clock, which nearly stops without a
    /// quorum.
    pub since_run_ms: u64,
}

/// A host's result for one generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedResult {
    #[serde(rename = "answer")]
    pub outcome: IntentResult,
    /// Whether the host acted on its restart permit.
    #[serde(rename = "acted")]
    pub used_restart_permit: bool,
}

impl Node {
    /// Returns the node's labels. The configured zone is included as `zone`, unless that label was
    /// set explicitly.
    pub fn labels(&self) -> Vec<Label> {
        let mut labels = self.labels.clone();
        let zone = self.zone.as_ref().and_then(|zone| zone.parse().ok());
        if let Some((key, zone)) = "zone".parse().ok().zip(zone) {
            labels.entry(key).or_insert(zone);
        }
        let label = |(key, value)| Label { key, value };
        labels.into_iter().map(label).collect()
    }

    /// Returns the open permit of this kind for the newest generation, if there is one.
    pub fn open_permit(&self, kind: PermitKind) -> Option<&Permit> {
        self.open_permits
            .iter()
            .rfind(|permit| permit.kind == kind && permit.generation == self.generation)
    }

    /// Returns the binary that the database may be running. If no process was reported, this is the
    /// installed binary, because the process manager restarts a crashed database within moments.
    pub fn possibly_running_digest(&self) -> Option<Digest> {
        let installed = self.database.installed.filter(|_| self.cutover.is_none());
        self.running_digest().or(installed)
    }

    /// Returns the binary that the database runs, according to its host's last report or its
    /// hard-fork state.
    pub const fn running_digest(&self) -> Option<Digest> {
        match self.cutover {
            Some(Cutover::Stopped) => None,
            Some(Cutover::MayStart(digest)) => Some(digest),
            None => self.database.digest,
        }
    }

    /// Returns whether a restart permit of any generation is open. If so, the binary may have been
    /// swapped and the node can no longer be reverted.
    pub fn is_past_commit_point(&self) -> bool {
        self.open_permits
            .iter()
            .any(|permit| permit.kind == PermitKind::Restart)
    }

    /// Returns whether the host has a grant that it has not finished, and so may stop its database.
    pub fn is_being_disrupted(&self) -> bool {
        self.result.is_none()
            && self
                .intent
                .as_ref()
                .is_some_and(|intent| intent.goal.disrupts())
    }

    /// Returns whether the node has an intent whose result the host has not reported.
    pub const fn has_pending_intent(&self) -> bool {
        self.intent.is_some() && self.result.is_none()
    }
}
