//! A database node with the daemon beside it, as the log knows it, and its slot.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::intent::{Intent, Permit, PermitKind};
use super::label::Label;
use super::observation::{Answer, Database};
use crate::base::digest::Digest;
use crate::base::ids::{Generation, MemberId, NodeName, PlanId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub name: NodeName,
    pub member: MemberId,
    /// Where the database answers: `http://host:port`.
    pub address: String,
    /// Where the daemon's API answers.
    pub api: String,
    /// Where the member listener answers: `host:port`.
    pub peer: String,
    pub zone: Option<String>,
    /// By their keys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<NodeName, NodeName>,
    /// SHA-256 of its member's public key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Digest>,
    /// Adopted, and not armed since: nothing is done to its database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watched: bool,
    /// The newest generation given; also after the intent was removed.
    pub generation: Generation,
    pub intent: Option<Intent>,
    /// Accepted permits since the host last answered its newest generation.
    pub open: Vec<Permit>,
    /// The answer to `generation`, and whether it acted past its restart permit.
    pub answered: Option<Answered>,
    /// The newest report's number.
    pub sequence: u64,
    pub database: Database,
    pub slot: Option<Slot>,
    pub drifted: Option<String>,
    /// What somebody else installed, and an operator accepted: it may be started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<Digest>,
    /// Of a hard fork that its host has not answered yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cutover: Option<Cutover>,
}

/// Where a database stands between its stop and its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cutover {
    Stopped,
    /// It may run this binary by now.
    MayStart(Digest),
}

/// The right to be down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub plan: PlanId,
    /// The node served when this slot was taken.
    pub was_healthy: bool,
    /// What the database ran when the slot was taken: still that, and it was never touched.
    pub ran: Option<Digest>,
    pub since_run_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answered {
    pub answer: Answer,
    pub acted: bool,
}

impl Node {
    /// The zone of its configuration is one, unless somebody labelled it with another.
    pub fn labels(&self) -> Vec<Label> {
        let mut labels = self.labels.clone();
        let zone = self.zone.as_ref().and_then(|zone| zone.parse().ok());
        if let Some((key, zone)) = "zone".parse().ok().zip(zone) {
            labels.entry(key).or_insert(zone);
        }
        let label = |(key, value)| Label { key, value };
        labels.into_iter().map(label).collect()
    }

    /// The permit of the newest generation, if it was accepted and is not answered.
    pub fn permitted(&self, kind: PermitKind) -> Option<&Permit> {
        self.open
            .iter()
            .rfind(|permit| permit.kind == kind && permit.generation == self.generation)
    }

    /// What its database may be running, as far as the log can tell. One that crashed is started again a moment later, by
    /// whoever keeps it.
    pub fn may_run(&self) -> Option<Digest> {
        let installed = self.database.installed.filter(|_| self.cutover.is_none());
        self.runs().or(installed)
    }

    /// What its database runs, as its host said last.
    pub const fn runs(&self) -> Option<Digest> {
        match self.cutover {
            Some(Cutover::Stopped) => None,
            Some(Cutover::MayStart(digest)) => Some(digest),
            None => self.database.digest,
        }
    }

    /// Past the boundary: a restart permit, of whatever generation, has no answer yet.
    pub fn past_boundary(&self) -> bool {
        self.open
            .iter()
            .any(|permit| permit.kind == PermitKind::Restart)
    }

    /// The newest generation is a grant, a stage or a revert that the host has not answered.
    pub const fn is_unanswered(&self) -> bool {
        self.intent.is_some() && self.answered.is_none()
    }
}
