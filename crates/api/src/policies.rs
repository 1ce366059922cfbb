//! Request and response types for the discovery, sharing and activation policies. The last decides
//! when signed releases are rolled (installed by a rolling update) automatically.
//!
//! A cohort is a named group of clusters to which a publisher can limit automatic rolls.

use std::collections::BTreeSet;

use aegis_updates_model::base::nullable;
use aegis_updates_model::plans::window::Window;
pub use aegis_updates_model::releases::distribution::{DiscoveryPolicy, SharingPolicy};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::releases::{Activation, ActivationReason};
use crate::schema::Version;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ActivationPolicy {
    /// The update window in which the newest signed release is rolled automatically. Null disables
    /// automatic rolls.
    pub window: Option<Window>,
    /// The cohorts that this cluster belongs to. Releases restricted to them are also rolled
    /// automatically.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub cohorts: BTreeSet<String>,
}

/// A change to the activation policy. An omitted field keeps its value.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetActivationPolicy {
    /// The update window in which the newest signed release is rolled automatically. Null disables
    /// automatic rolls.
    #[serde(default, deserialize_with = "nullable::deserialize")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Window>)]
    pub window: Option<Option<Window>>,
    /// The cohorts that this cluster belongs to. An empty list removes them, and null keeps them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<String>>)]
    pub cohorts: Option<BTreeSet<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyResponse {
    pub discovery: DiscoveryPolicy,
    pub sharing: SharingPolicy,
    pub activation: ActivationPolicy,
    /// The URL of the trusted repository, whose signature a release needs. Null if no repository is
    /// trusted.
    pub repository: Option<String>,
    /// The number of approvals that an update needs from people other than its author. A scope may
    /// require more.
    pub approvals: usize,
    /// The origins from which releases may be fetched.
    pub url_allow: Vec<String>,
    /// Why no release is rolled automatically, although a window is set.
    pub obstacles: Vec<ActivationReason>,
    /// The release that is next in line for an automatic roll. Null without a window, with an
    /// obstacle, or if every node runs that release or a plan is rolling it.
    pub next_release: Option<NextRelease>,
    pub stale_ms: Option<u64>,
}

/// A signed release, and whether it will be rolled automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NextRelease {
    pub version: String,
    pub activation: Activation,
}

impl NextRelease {
    pub const fn new(version: String, activation: Activation) -> Self {
        Self {
            version,
            activation,
        }
    }
}

// Asks whether the policy would roll a release now.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Evaluate {
    /// The version of a signed release.
    #[schema(value_type = Version)]
    pub version: String,
}
