//! Groups of nodes that are rolled on their own, and whose yes that takes.

use std::collections::BTreeSet;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::ids::NodeName;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// As nodes are named.
    pub name: NodeName,
    pub nodes: BTreeSet<NodeName>,
    /// Ids of tokens. Each of them must say yes, and nobody else can; empty: the cluster's own rule is enough.
    pub approvers: BTreeSet<String>,
    /// `None`: as each plan says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<RollbackPreference>,
}

/// Who takes a release back that failed, or was revoked. Where scopes differ, the later one here counts.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum RollbackPreference {
    /// All nodes go back by themselves, at any hour
    Automatic,
    /// The plan pauses, and nothing goes back until a person types `rollback`
    Manual,
}

impl RollbackPreference {
    pub const fn told(self) -> &'static str {
        match self {
            Self::Automatic => "a release that fails or is revoked goes back by itself",
            Self::Manual => {
                "a release that fails or is revoked stays until a person types `rollback`"
            }
        }
    }
}
