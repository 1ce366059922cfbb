//! The problem that a host reports about its node, with the kind that advice depends on.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The kind of a problem that a host reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProblemKind {
    /// The result of one of the host's checks counts against the release.
    CheckFailed { check: String },
    /// One of the host's checks returned no result.
    CheckInconclusive { check: String },
    /// The `after_undrain` hook failed.
    UndrainHookFailed,
    /// The database is not known to be caught up with its group.
    NotCaughtUp,
    /// The node was rolled back, but shares its binary with nodes that remain on the newer release. The
    /// host advises a downgrade of those nodes.
    SharedBinaryHeldBack,
    /// The key of the exported secrets is missing, so a restart would lose them.
    ExportKeyLost,
    /// Any other problem.
    Other,
}

impl ProblemKind {
    /// Describes the problem in one clause, without its cause.
    pub fn summary(&self) -> String {
        match self {
            Self::CheckFailed { check } => format!("check {check} failed"),
            Self::CheckInconclusive { check } => format!("check {check} returned no result"),
            Self::UndrainHookFailed => "hook after_undrain failed".to_owned(),
            Self::NotCaughtUp => "the database is not known to be caught up".to_owned(),
            Self::ExportKeyLost => "the key of the exported secrets is missing".to_owned(),
            Self::SharedBinaryHeldBack | Self::Other => "its host reports a problem".to_owned(),
        }
    }

    /// Returns a problem of this kind, whose text is the summary followed by `cause`.
    pub fn because(self, cause: &str) -> HostProblem {
        HostProblem {
            text: format!("{}: {cause}", self.summary()),
            kind: self,
        }
    }
}

/// A problem that needs an operator, as a host finds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostProblem {
    pub kind: ProblemKind,
    /// The message for operators, with the cause and any remedy.
    pub text: String,
}

impl HostProblem {
    pub const fn other(text: String) -> Self {
        Self {
            kind: ProblemKind::Other,
            text,
        }
    }
}
