//! Scopes: named groups of nodes that are updated independently, each with its own approvers and
//! rollback preference.

use std::collections::BTreeSet;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::ids::{NodeName, ScopeName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// Has the same syntax as a node name.
    pub name: ScopeName,
    /// Includes removed nodes, so that one that joins again needs the same approvals.
    pub nodes: BTreeSet<NodeName>,
    /// The IDs of the tokens that must all approve a plan for these nodes. No other token can
    /// substitute. If empty, only the cluster's approval rule applies.
    pub approvers: BTreeSet<String>,
    /// Overrides the plan's strategy. If `None`, each plan decides.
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
    pub const fn description(self) -> &'static str {
        match self {
            Self::Automatic => "a failed or revoked release is rolled back automatically",
            Self::Manual => {
                "a failed or revoked release stays in place until an operator runs `aegis-updates rollback`"
            }
        }
    }
}
