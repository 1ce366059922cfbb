//! The records of quarantined releases, which no plan may install. A release is identified by the
//! digest of its binary.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::PlanId;

/// The quarantine of one release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    pub sha256: Digest,
    pub version: String,
    pub cause: Cause,
    /// The explanation from the operator, the publisher or the failed plan.
    pub reason: String,
    /// When the quarantine started, in Unix milliseconds.
    pub since_wall_ms: u64,
}

/// Why a release is quarantined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The release never became healthy on a node of this plan.
    Failed { plan: PlanId },
    /// The publisher revoked the release. An operator cannot lift this.
    Revoked,
    /// An operator quarantined the release.
    #[serde(rename = "Person")]
    Operator { name: String },
}

/// A publisher's withdrawal of a signed release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    pub version: String,
    pub reason: String,
}

impl Quarantine {
    pub const fn is_revoked(&self) -> bool {
        matches!(self.cause, Cause::Revoked)
    }
}

/// Formats the reason for the quarantine.
impl fmt::Display for Quarantine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = &self.reason;
        match &self.cause {
            Cause::Failed { plan } => write!(f, "it failed in plan {plan}: {reason}"),
            Cause::Revoked => write!(f, "its publisher has revoked it: {reason}"),
            Cause::Operator { name } => write!(f, "{name} quarantined it: {reason}"),
        }
    }
}
