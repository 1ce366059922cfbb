//! What the log says a node should be doing. A generation only grows; an older one is refused by the host.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::{Generation, NodeName, PlanId};
use crate::base::shared::in_order;
use crate::plans::data_policy::DataPolicy;
use crate::plans::deadlines::Deadlines;
use crate::plans::spec::Binary;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    pub generation: Generation,
    pub plan: PlanId,
    pub goal: Goal,
    pub deadlines: Deadlines,
    /// Set on a grant; a stage or a revert disrupts nothing and needs none.
    pub granted: Option<Granted>,
    /// The plan's nodes wait for each other before they start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hard_fork: bool,
    /// The node runs the target already, and is to start it anew.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart: bool,
    /// Of the host's own file: programs that the plan asks for by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<NodeName>,
    /// The database's own backup, by its name, on which the target starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<String>,
    /// `None` turns the data checks off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataPolicy>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// Preflight, then the binary verified on this host. `url` is `None` when it must be among the backups.
    Stage {
        target: Binary,
        url: Option<String>,
        allow_drift: bool,
        /// Whether this host could keep its data is found out with it.
        #[serde(default)]
        back_up_data: bool,
    },
    /// The target, from Draining to Soaking.
    Update {
        target: Binary,
        rollback_target: Binary,
        /// The data are copied before the target starts, and go back with the rollback target.
        #[serde(default)]
        back_up_data: bool,
        /// It ran here before the update that is taken back, and starts as it ran then.
        #[serde(default)]
        returns: bool,
        /// Once the target is installed, the host starts nothing older by itself.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        irreversible: bool,
    },
    /// Back to the rollback target. `marked`: taken because it was unhealthy, so the host looks again
    /// before it drains and before it stops.
    Rollback {
        target: Binary,
        marked: bool,
        /// No person asked for it: the host refuses where older data would come back, and clients wrote since.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keeps_writes: bool,
    },
    /// Out of the balancer, and back when the plan's time is over.
    Drain,
    /// Install path equal to the running file, undrained; nothing else.
    Revert,
}

/// The decision to let a node be disrupted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    pub term: u64,
    pub run_ms: u64,
    /// True when the node served at the grant.
    pub was_healthy: bool,
}

/// What the leader knew of one node when it took another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub node: crate::base::ids::NodeName,
    pub healthy: bool,
    pub age_ms: u64,
}

/// The healthy nodes of a large cluster, in the place of a line of evidence for each: all that have no line of their own and
/// are not `unheard`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OthersHealthy {
    /// Of their names. Where nodes came or went between decision and entry it does not fit, and none of them counts.
    pub names: Digest,
    /// Of the oldest of their samples.
    pub age_ms: u64,
    pub unheard: Vec<NodeName>,
}

impl OthersHealthy {
    /// Up to so many nodes each keeps its line, for whoever reads the journal.
    const LISTED_MAX: usize = 9;

    /// Takes the healthy nodes out of the evidence, but for the one that is `taken`. `all`: the cluster's. Both are in
    /// the order of their names.
    pub fn out_of<'a>(
        evidence: &mut Vec<Evidence>,
        taken: &NodeName,
        all: impl Iterator<Item = &'a NodeName>,
    ) -> Option<Self> {
        if evidence.len() <= Self::LISTED_MAX {
            return None;
        }
        let mut heard = in_order(evidence.iter().map(|seen| (&seen.node, ())));
        let unheard = all
            .filter(move |name| heard(name).is_none())
            .cloned()
            .collect();
        let healthy: Vec<Evidence> = evidence
            .extract_if(.., |seen| seen.healthy && seen.node != *taken)
            .collect();
        Some(Self {
            names: digest(healthy.iter().map(|seen| &seen.node)),
            age_ms: healthy.iter().map(|seen| seen.age_ms).max()?,
            unheard,
        })
    }

    /// Whose lines were taken out.
    pub fn named<'a>(
        &self,
        listed: &[Evidence],
        all: impl Iterator<Item = &'a NodeName>,
    ) -> Vec<&'a NodeName> {
        let named: BTreeSet<&NodeName> = listed
            .iter()
            .map(|seen| &seen.node)
            .chain(&self.unheard)
            .collect();
        let others: Vec<&NodeName> = all.filter(|name| !named.contains(name)).collect();
        match digest(others.iter().copied()) == self.names {
            true => others,
            false => Vec::new(),
        }
    }
}

fn digest<'a>(names: impl Iterator<Item = &'a NodeName>) -> Digest {
    let names: Vec<&str> = names.map(NodeName::as_str).collect();
    Digest::of(names.join(" ").as_bytes())
}

impl Goal {
    pub const fn disrupts(&self) -> bool {
        matches!(
            self,
            Self::Update { .. } | Self::Rollback { .. } | Self::Drain
        )
    }

    /// The binary the database should run when this intent is fulfilled; `None` when it says nothing.
    pub const fn wants(&self) -> Option<&Binary> {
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PermitKind {
    /// Before Draining.
    Drain,
    /// Before the rename; it covers rename, stop and start. The boundary.
    Restart,
    /// In a hard fork, between stop and start: nothing runs any more that must not meet it.
    Start,
}

/// A host's committed word that it starts something disruptive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    pub generation: Generation,
    pub kind: PermitKind,
    /// From the host's ledger; it acts on its newest attempt only.
    pub attempt: u64,
}
