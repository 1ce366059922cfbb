//! The errors of a scripted chaos test.

use std::fmt;
use std::time::Duration;

use super::{NodeName, PlanId, Refusal, Status};

/// Why a step of a chaos test failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("a chaos cluster has 3 or 5 members, not {0}")]
    MemberCount(usize),
    #[error("the cluster failed to start: {0}")]
    Start(tokio::task::JoinError),
    #[error("the cluster has no node {0}; `nodes` lists the names")]
    UnknownNode(NodeName),
    #[error("the cluster has no plan {0}")]
    UnknownPlan(PlanId),
    #[error("a partition needs at least one node on each side")]
    EmptySide,
    #[error("the daemon of {0} is already dead; `heal` restarts it")]
    AlreadyKilled(NodeName),
    #[error("no majority of the members is running and connected; call `heal` first")]
    NoQuorum,
    #[error("a member is still partitioned or dead; call `heal` before `check`")]
    NotHealed,
    #[error("the cluster rejected the command: {0}")]
    Refused(Box<Refusal>),
    #[error("plan {plan} is {status} with {updated} nodes updated, and will not reach {wanted}")]
    PlanStopped {
        plan: PlanId,
        status: Status,
        updated: usize,
        wanted: usize,
    },
    #[error("timed out after {limit:?} waiting for {awaited}\n{diagnostics}")]
    Timeout {
        limit: Duration,
        awaited: String,
        /// What the leader is waiting for, and each member's view of the Raft group.
        diagnostics: String,
    },
    /// One description for each violation. See `docs/internals/invariants.md` for the numbers.
    #[error("invariants were violated:\n{}", .0.join("\n"))]
    Violations(Vec<String>),
}

/// Prints the message, because `main`, tests and `unwrap` report an error with `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
