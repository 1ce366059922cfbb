//! When releases are rolled by themselves, and what that says of one of them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::texts::Version;
use crate::plans::window::Window;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ActivationPolicy {
    /// In which the newest signed release is rolled by itself. Null: only when somebody asks for it.
    pub window: Option<Window>,
    /// Also releases that are for clusters of these cohorts only.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub cohorts: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShownPolicy {
    pub activation: ActivationPolicy,
    /// Only what it has signed is run; null: none is trusted.
    pub repository: Option<String>,
    /// So many others must say yes to an update; a scope may ask for more.
    pub approvals: usize,
    /// Where releases may lie.
    pub url_allow: Vec<String>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Evaluate {
    /// Of a signed release.
    #[schema(value_type = Version)]
    pub version: String,
}
