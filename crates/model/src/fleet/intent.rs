//! Intents, grants and permits: how the cluster tells a host what to do with its node.
//!
//! Each intent has a higher generation than the last, and hosts reject older generations. An intent
//! that disrupts the node comes with a grant. The host must also obtain a permit immediately before
//! each disruptive step.
//!
//! A hard fork is an update whose old and new versions must never run together. Soaking is the last
//! step of an update, in which the host watches the new binary for a while.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::{Generation, HookName, NodeName, PlanId};
use crate::base::shared::sorted_lookup;
use crate::plans::data_policy::DataPolicy;
use crate::plans::deadlines::Deadlines;
use crate::plans::spec::Binary;

/// The desired state of one node, as recorded in the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    pub generation: Generation,
    pub plan: PlanId,
    pub goal: Goal,
    pub deadlines: Deadlines,
    /// Set if the intent came from a grant. Staging and reverting disrupt nothing and need none.
    #[serde(rename = "granted")]
    pub grant: Option<GrantInfo>,
    /// The plan is a hard fork, so its nodes wait for each other before they start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hard_fork: bool,
    /// The node already runs the target and must restart it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart: bool,
    /// The names of the hooks to run, as defined in the host's configuration file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<HookName>,
    /// The name of the database backup to restore before the target starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "restore")]
    pub backup_to_restore: Option<String>,
    /// `None` turns the data checks off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "data")]
    pub data_policy: Option<DataPolicy>,
}

impl Intent {
    /// Returns the policy if the host rehearses the restart and compares the data. The restore of a
    /// database backup replaces the data on purpose, so its policy covers only what the process holds.
    pub fn checked_policy(&self) -> Option<&DataPolicy> {
        let policy = self.data_policy.as_ref();
        policy.filter(|_| self.backup_to_restore.is_none())
    }
}

/// What an intent asks the host to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// Run the preflight checks, then fetch and verify the binary. If `url` is `None`, the target
    /// must be one of the host's previous binaries.
    Stage {
        target: Binary,
        url: Option<String>,
        allow_drift: bool,
        /// Also check that the host can copy its data directory.
        #[serde(default)]
        back_up_data: bool,
    },
    /// Install the target, running the steps from Draining to Soaking.
    Update {
        target: Binary,
        rollback_target: Binary,
        /// Copy the data directory before the target starts, and restore the copy in a rollback.
        #[serde(default)]
        back_up_data: bool,
        /// The update belongs to a plan that undoes an earlier update. The target ran here before,
        /// and starts with the settings that it had then.
        #[serde(default)]
        #[serde(rename = "returns")]
        is_rollback_plan: bool,
        /// Once the target is installed, the host never automatically starts an older binary.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        irreversible: bool,
    },
    /// Restore the rollback target.
    Rollback {
        target: Binary,
        /// The rollback was granted because the node was unhealthy. The host probes the database
        /// again before it drains and before it stops it.
        #[serde(rename = "marked")]
        is_unhealthy: bool,
        /// The rollback is automatic. The host rejects it if restoring older data would lose client
        /// writes.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        #[serde(rename = "keeps_writes")]
        must_keep_writes: bool,
    },
    /// Take the node out of rotation until the plan's drain period ends.
    Drain,
    /// Abandon an update: make the installed file match the running binary, and return the node to
    /// rotation.
    Revert,
}

/// The Raft term and run time in which the leader allowed the node to be disrupted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantInfo {
    pub term: u64,
    /// On the replicated run clock, which nearly stops while the cluster has no quorum.
    pub run_ms: u64,
    /// Whether the node was healthy at the time of the grant.
    pub was_healthy: bool,
}

/// One node's health sample, as recorded in a grant. Only the leader receives samples, so other
/// members check the grant against these.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub node: crate::base::ids::NodeName,
    pub healthy: bool,
    pub age_ms: u64,
}

/// A summary that replaces the `Evidence` of healthy nodes in a large cluster, to keep grants
/// small. It covers every node that has no `Evidence` of its own and is not in `without_sample`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OthersHealthy {
    /// A digest of the covered nodes' names. If nodes joined or left between the proposal and its
    /// commit, it does not match and none of them counts as healthy.
    pub names: Digest,
    /// The age of the oldest covered sample.
    pub age_ms: u64,
    /// The nodes without a recent sample.
    #[serde(rename = "unheard")]
    pub without_sample: Vec<NodeName>,
}

impl OthersHealthy {
    /// Up to this many nodes are listed individually, which keeps the journal easy to read.
    const LISTED_MAX: usize = 9;

    /// Removes the healthy nodes, except `granted`, from a long `evidence` list and returns their
    /// summary. `all` is every node of the cluster. Both must be sorted by name.
    pub fn summarize<'a>(
        evidence: &mut Vec<Evidence>,
        granted: &NodeName,
        all_nodes: impl Iterator<Item = &'a NodeName>,
    ) -> Option<Self> {
        if evidence.len() <= Self::LISTED_MAX {
            return None;
        }
        let mut find_sample = sorted_lookup(evidence.iter().map(|entry| (&entry.node, ())));
        let without_sample = all_nodes
            .filter(move |name| find_sample(name).is_none())
            .cloned()
            .collect();
        let healthy: Vec<Evidence> = evidence
            .extract_if(.., |entry| entry.healthy && entry.node != *granted)
            .collect();
        Some(Self {
            names: digest_names(healthy.iter().map(|entry| &entry.node)),
            age_ms: healthy.iter().map(|entry| entry.age_ms).max()?,
            without_sample,
        })
    }

    /// Returns the nodes that the summary covers, or none if their digest does not match.
    pub fn covered_nodes<'a>(
        &self,
        listed: &[Evidence],
        all_nodes: impl Iterator<Item = &'a NodeName>,
    ) -> Vec<&'a NodeName> {
        let named: BTreeSet<&NodeName> = listed
            .iter()
            .map(|entry| &entry.node)
            .chain(&self.without_sample)
            .collect();
        let others: Vec<&NodeName> = all_nodes.filter(|name| !named.contains(name)).collect();
        if digest_names(others.iter().copied()) == self.names {
            others
        } else {
            Vec::new()
        }
    }
}

fn digest_names<'a>(names: impl Iterator<Item = &'a NodeName>) -> Digest {
    let names: Vec<&str> = names.map(NodeName::as_str).collect();
    Digest::of(names.join(" ").as_bytes())
}

impl Goal {
    /// Returns whether the goal takes the node out of rotation, and so needs a grant.
    pub const fn disrupts(&self) -> bool {
        matches!(
            self,
            Self::Update { .. } | Self::Rollback { .. } | Self::Drain
        )
    }

    /// Returns the binary that the database should run once the goal is reached, if the goal
    /// changes it.
    pub const fn target_binary(&self) -> Option<&Binary> {
        match self {
            Self::Update { target, .. } | Self::Rollback { target, .. } => Some(target),
            Self::Stage { .. } | Self::Drain | Self::Revert => None,
        }
    }

    pub const fn name(&self) -> &'static str {
        match self {
            Self::Stage { .. } => "stage",
            Self::Update { .. } => "update",
            Self::Rollback { .. } => "rollback",
            Self::Drain => "drain",
            Self::Revert => "revert",
        }
    }
}

/// The step that a permit allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PermitKind {
    /// Required before the node leaves rotation.
    Drain,
    /// Covers the rename of the binary, the stop and the start. This is the node's commit point:
    /// undoing anything after it takes a rollback.
    Restart,
    /// Required between the stop and the start in a hard fork. It confirms that no node still runs
    /// the incompatible version.
    Start,
}

/// A short lease, committed to the Raft log, that allows a host to start a disruptive step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    pub generation: Generation,
    pub kind: PermitKind,
    /// A counter from the host's ledger. The host acts only on its newest attempt.
    pub attempt: u64,
}
