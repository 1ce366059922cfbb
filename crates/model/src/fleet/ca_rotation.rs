//! The replicated state of a rotation of the cluster's certificate authority (CA). It tells every
//! member which phase to carry out. Private keys never pass through the Raft log.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;

/// A CA rotation in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRotation {
    /// The new CA's certificate.
    pub certificate_pem: String,
    pub step: Step,
}

/// What every member must do now. Members report the last step that they completed with their
/// health samples.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// SHA-256 of the new CA's certificate.
    #[serde(rename = "authority")]
    pub ca_digest: Digest,
    pub phase: Phase,
}

/// A phase of the rotation. Each starts only after every member has completed the previous one, so
/// members always trust each other's certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Trust both the old and the new CA. Voters receive the new CA's key.
    Trust,
    /// Present a certificate issued by the new CA. Stored as `show`.
    #[serde(rename = "show")]
    Present,
    /// Trust only the new CA. Stored as `drop`.
    #[serde(rename = "drop")]
    DropOld,
}

impl Phase {
    /// Returns the next phase, or `None` if the rotation is complete.
    pub const fn next(self) -> Option<Self> {
        match self {
            Self::Trust => Some(Self::Present),
            Self::Present => Some(Self::DropOld),
            Self::DropOld => None,
        }
    }
}
