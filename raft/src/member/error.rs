//! What can go wrong, told apart by what the caller may do about it.

use std::convert::Infallible;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::store::OpenError;

/// Why a write gave no reply. Whoever stands between the log and the client hands it on as it is.
/// `R`: why the application refused it. Consensus itself refuses nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "snake_case")]
pub enum WriteError<R = Infallible> {
    /// It changed nothing, and would not when it is sent again.
    #[error("{0}")]
    Refused(R),
    /// It is in no log and never will be: try the leader, or wait for one.
    #[error(transparent)]
    NotWritten(#[from] Unavailable),
    /// It may have been appended, and may still commit: repeat only with the same request key.
    #[error("the request may or may not have taken effect")]
    OutcomeUnknown,
}

/// Why nobody answers for the group at this moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "snake_case")]
pub enum Unavailable {
    /// No majority confirmed the leader in time.
    #[error("the cluster has no quorum; nothing was changed")]
    QuorumLost,
    /// Nobody is known to lead, the leader is changing, or another leads than was asked for.
    #[error("the cluster currently has no leader; nothing was changed")]
    NoLeader,
    /// This member cannot go on.
    #[error("this member is shutting down; nothing was changed")]
    ShuttingDown,
}

/// Why a member did not start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Store(OpenError),
    /// A certificate, key or CA does not fit.
    #[error("invalid member credentials: {0}")]
    Credentials(String),
    /// Timing or policy that consensus refuses.
    #[error("invalid Raft settings: {0}")]
    Settings(String),
    #[error("failed to start the Raft member: {0}")]
    Fatal(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InitError {
    /// The store already holds a log; forming is done once.
    #[error("this member already has a Raft log; a cluster can be initialized only once")]
    AlreadyFormed,
    #[error("this member stopped after a fatal error: {0}")]
    Fatal(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MembershipError {
    #[error("this member is not the leader")]
    NotLeader,
    /// One at a time.
    #[error("an earlier membership change is not committed yet")]
    InProgress,
    /// The change makes no sense for the present configuration; the text says why.
    #[error("membership change rejected: {0}")]
    Refused(String),
    /// It may have been appended.
    #[error("the outcome of the membership change is unknown")]
    Unknown,
    #[error("this member stopped after a fatal error: {0}")]
    Fatal(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TransferError {
    #[error("this member is not the leader")]
    NotLeader,
    /// Not a voter, or this member itself; nothing was done.
    #[error("cannot transfer leadership: {0}")]
    BadTarget(String),
    /// The target did not catch up or did not answer in time; nothing was done.
    #[error("cannot transfer leadership because the target is not ready: {0}")]
    TargetNotReady(String),
    /// The handoff was begun and somebody else leads now.
    #[error("member {leader} became the leader instead, in term {term}")]
    WentElsewhere { leader: u64, term: u64 },
    #[error("the leadership transfer timed out; the cluster may have no leader for a few seconds")]
    TimedOut,
    #[error("this member stopped after a fatal error: {0}")]
    Fatal(String),
}
