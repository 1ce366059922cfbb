//! The risks for which a plan pauses, whoever started it. Resuming the plan is the consent.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The API's `detail` of a plan that is paused for any risk before its first node. Scripts match
/// it, so it can never change.
pub const REVIEW_PAUSE: &str = "rollback_would_lose_data";

/// A risk that a plan takes only after an operator has resumed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Risk {
    RollbackLoss,
    RequestsWillFail,
    ClientsRefused,
}

/// The state of an operator's review of one risk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Review {
    /// The plan pauses before its next node.
    Due,
    /// The plan has paused.
    Open,
    /// An operator has resumed the plan, which does not pause for this risk again.
    Settled,
}

impl Risk {
    const fn description(self) -> &'static str {
        match self {
            Self::RollbackLoss => "the rehearsal found that a rollback would lose data",
            Self::RequestsWillFail => {
                "the rehearsal found that a restart takes so long that requests would fail"
            }
            Self::ClientsRefused => {
                "a node's restart took so long that its clients were refused, and the next may do the same"
            }
        }
    }

    /// Returns the risks that an operator accepts together with this one.
    pub(super) const fn covers(self) -> &'static [Self] {
        match self {
            Self::RollbackLoss => &[Self::RollbackLoss],
            Self::RequestsWillFail | Self::ClientsRefused => {
                &[Self::RequestsWillFail, Self::ClientsRefused]
            }
        }
    }

    /// Names the risks, to complete a sentence such as `p-1 is paused:`.
    pub fn describe(risks: &[Self]) -> String {
        Vec::from_iter(risks.iter().map(|it| it.description())).join("; ")
    }
}
