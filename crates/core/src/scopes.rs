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

/// How a scope handles a release that fails or is revoked. If a plan includes scopes of both kinds,
/// `manual` applies.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum RollbackPreference {
    /// Roll back all nodes automatically, even outside the update window
    Automatic,
    /// Pause the plan until an operator runs `aegis-updates rollback`
    Manual,
}

impl RollbackPreference {
    pub const fn told(self) -> &'static str {
        match self {
            Self::Automatic => "a failed or revoked release is rolled back automatically",
            Self::Manual => {
                "a failed or revoked release stays in place until an operator runs `aegis-updates rollback`"
            }
        }
    }
}
