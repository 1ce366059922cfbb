//! The replacement of the cluster's certificate authority (CA): what the Raft log asks of every member, one phase
//! after the other. Keys never travel through the log.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;

/// A CA that takes the place of the one in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// Of the new CA, PEM.
    pub certificate_pem: String,
    pub step: Step,
}

/// What every member is to do now. A member that has done it says so with its samples.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// SHA-256 of the new CA's certificate.
    pub authority: Digest,
    pub phase: Phase,
}

/// Each begins when every member has done the one before, so that at any time each member trusts what any other shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Trust the new CA beside the old one; voters get its key.
    Trust,
    /// Show a certificate of the new CA.
    Show,
    /// Trust the new CA alone.
    Drop,
}

impl Phase {
    /// `None`: the replacement is over.
    pub const fn next(self) -> Option<Self> {
        match self {
            Self::Trust => Some(Self::Show),
            Self::Show => Some(Self::Drop),
            Self::Drop => None,
        }
    }
}
