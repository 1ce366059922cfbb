//! Requests and responses for epochs and for replacing an administrator.
//!
//! The identity epoch is a counter that advances on request, and when a member, an administrator or
//! the trusted release root changes. The snapshot epoch is a separate counter that numbers the
//! state snapshots (signed digests of the cluster state).

use aegis_updates_model::access::replacement::Replacement;
use aegis_updates_model::base::base64::Base64;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Epochs {
    pub cluster: String,
    /// The current identity epoch. An operation that is tied to an epoch becomes invalid if the
    /// epoch ends first.
    pub identity: u64,
    /// The snapshot epoch that the newest state snapshot closed.
    pub snapshot: u64,
    /// The token IDs of the administrators.
    pub administrators: Vec<String>,
    /// The number of administrator replacements that the approvers have authorized.
    pub replaced: u64,
    /// The authorized replacements that are waiting for their identity epoch.
    pub replacements: Vec<Replacement>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    /// The identity epoch to end.
    #[serde(deserialize_with = "crate::snapshots::epoch")]
    pub from: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceAdmin {
    /// The token ID of the administrator to replace. `new` is the token ID of the replacement.
    pub old: String,
    pub new: String,
    /// Signatures from a majority of the approvers, created with `aegis-updates admin sign OLD
    /// --with NEW --key FILE`.
    pub signatures: Vec<Base64>,
    /// The identity epoch in which the replacement takes effect, as signed by the approvers.
    /// Defaults to immediately.
    #[serde(default, deserialize_with = "crate::snapshots::maybe_epoch")]
    pub at_epoch: Option<u64>,
}
