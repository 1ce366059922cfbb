//! Releases that no plan brings to a node, by the digest of their program.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::PlanId;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    pub sha256: Digest,
    pub version: String,
    pub cause: Cause,
    /// In the words of whoever or whatever put it here.
    pub reason: String,
    pub since_wall_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// It never got healthy on a node of this plan.
    Failed {
        plan: PlanId,
    },
    /// By whoever signed it. Nobody here lifts that.
    Revoked,
    Person {
        name: String,
    },
}

/// What whoever signed a release says of it later.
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

/// Why it is not rolled.
impl fmt::Display for Quarantine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = &self.reason;
        match &self.cause {
            Cause::Failed { plan } => write!(f, "it failed in plan {plan}: {reason}"),
            Cause::Revoked => write!(f, "its publisher has revoked it: {reason}"),
            Cause::Person { name } => write!(f, "{name} quarantined it: {reason}"),
        }
    }
}
