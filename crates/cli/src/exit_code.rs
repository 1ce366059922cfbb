//! The exit codes, which are part of the stable interface.

use std::process::ExitCode;

use aegis_updates_api::outcome::PlanOutcome;
use aegis_updates_api::plan::PlanStatus;

/// The process's exit code. Scripts depend on the numbers, which `HELP` documents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The requested outcome was reached. This includes a requested rollback or cancellation.
    Reached = 0,
    /// An internal error, an unexpected response, or output that could not be written.
    Internal = 1,
    Usage = 2,
    /// The request was rejected or not confirmed, or a check returned "no".
    Refused = 3,
    /// The token is missing or invalid, or lacks the required role.
    NotAllowed = 4,
    /// No daemon is reachable, there is no quorum, or the request was rate limited.
    Unavailable = 5,
    /// The command stopped waiting, and the plan is still running.
    StillRunning = 6,
    /// The request may or may not have taken effect.
    OutcomeUnknown = 7,
    PlanFailed = 10,
    /// The caller requested an update, but it was rolled back.
    RolledBack = 11,
    Cancelled = 12,
    /// The plan is paused or not started, a node needs an operator, or data was lost.
    NeedsOperator = 13,
    Storage = 70,
    Configuration = 78,
}

impl Exit {
    /// Returns the default `code` and `error` of a JSON document.
    pub(crate) const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Reached => ("success", "the command succeeded"),
            Self::Internal => ("internal", "an internal error occurred"),
            Self::Usage => ("usage", "the arguments are invalid"),
            Self::Refused => (
                "refused",
                "the request was refused, or the check did not pass",
            ),
            Self::NotAllowed => ("forbidden", "the token does not allow this"),
            Self::Unavailable => ("unavailable", "no daemon is available"),
            Self::StillRunning => ("still_running", "the plan is still running"),
            Self::OutcomeUnknown => ("outcome_unknown", "the outcome is unknown"),
            Self::PlanFailed => ("plan_failed", "the plan failed"),
            Self::RolledBack => ("rolled_back", "the update was rolled back"),
            Self::Cancelled => ("cancelled", "the plan was cancelled"),
            Self::NeedsOperator => ("needs_operator", "the plan needs an operator"),
            Self::Storage => ("storage", "the daemon's storage failed"),
            Self::Configuration => (
                "configuration",
                "the configuration or the host has a problem",
            ),
        }
    }

    /// Returns the exit code for a plan's outcome. `expected` is the final status that the caller
    /// requested, which counts as success.
    pub(crate) const fn of_outcome(outcome: PlanOutcome, expected: PlanStatus) -> Self {
        match (outcome, expected) {
            (PlanOutcome::Completed | PlanOutcome::Drained, _)
            | (PlanOutcome::RolledBack, PlanStatus::RolledBack)
            | (PlanOutcome::Cancelled, PlanStatus::Cancelled) => Self::Reached,
            (PlanOutcome::NotStarted | PlanOutcome::Running, _) => Self::StillRunning,
            (
                PlanOutcome::Paused | PlanOutcome::NeedsOperator | PlanOutcome::CompletedWithLoss,
                _,
            )
            | (PlanOutcome::RolledBackWithLoss, PlanStatus::RolledBack) => Self::NeedsOperator,
            (PlanOutcome::RolledBack | PlanOutcome::RolledBackWithLoss, _) => Self::RolledBack,
            (PlanOutcome::Failed, _) => Self::PlanFailed,
            (PlanOutcome::Cancelled, _) => Self::Cancelled,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}
