//! Whether a plan has succeeded. The exit code, `success`, the library's errors and the notifications
//! all follow from this one value.

use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress::{self, Progress};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a plan's state means for its caller. Only `completed` is a success, or `rolled_back` if the
/// caller requested the rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PlanOutcome {
    NotStarted,
    // The plan continues without an operator.
    Running,
    // A drain has its node out of rotation, and stays active for as long as the maintenance lasts.
    Drained,
    Paused,
    Completed,
    // A node has a loss that no operator has accepted or acknowledged.
    CompletedWithLoss,
    RolledBack,
    RolledBackWithLoss,
    Failed,
    // The plan has failed, and one of its nodes needs an operator.
    NeedsOperator,
    Cancelled,
}

impl PlanOutcome {
    pub(crate) fn of(plan: &Plan, run_ms: u64, has_losses: bool) -> Self {
        let has_time_left = plan.drain_expiry.is_some_and(|it| it.run_ms > run_ms);
        let needs_operator =
            |node: &Progress| matches!(node.status, progress::Status::NeedsOperator { .. });
        match plan.status {
            Status::Pending => Self::NotStarted,
            Status::Completed if has_losses => Self::CompletedWithLoss,
            Status::Completed => Self::Completed,
            Status::RolledBack if has_losses => Self::RolledBackWithLoss,
            Status::RolledBack => Self::RolledBack,
            Status::Failed if plan.nodes.values().any(needs_operator) => Self::NeedsOperator,
            Status::Failed => Self::Failed,
            Status::Cancelled => Self::Cancelled,
            // A cancellation ends the plan, even if it is paused or keeps a node drained.
            _ if plan.cancelling => Self::Running,
            _ if has_time_left && plan.nodes.values().all(Progress::is_drained) => Self::Drained,
            Status::Paused { .. } => Self::Paused,
            Status::InProgress | Status::RollingBack => Self::Running,
        }
    }
}
