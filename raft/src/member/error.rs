//! The errors that a Raft `Member` returns from startup, writes, membership changes and leadership
//! transfers. Variants are distinguished by what the caller can safely do next.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::store::OpenError;

/// Why a write returned no reply. Every layer between the log and the client passes it on
/// unchanged.
///
/// `R` is the application's rejection type. This crate never returns `Refused` itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "snake_case")]
pub enum WriteError<R = !> {
    /// The application rejected the write. Nothing changed, and a retry would be rejected too.
    #[error("{0}")]
    Refused(R),
    /// The write is not in any log and never will be. Retry on the leader, or wait for one to be
    /// elected.
    #[error(transparent)]
    NotWritten(#[from] Unavailable),
    /// The write may have been appended and may still commit. Retry only with the same idempotency
    /// key.
    #[error("the request may or may not have taken effect")]
    OutcomeUnknown,
}

/// Why the cluster cannot serve a request right now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "snake_case")]
pub enum Unavailable {
    /// No majority confirmed the leader in time.
    #[error("the cluster has no quorum; nothing was changed")]
    QuorumLost,
    /// No leader is known, leadership is being transferred, or the addressed member is not the
    /// leader.
    #[error("the cluster currently has no leader; nothing was changed")]
    NoLeader,
    /// This member has stopped or is stopping.
    #[error("this member is shutting down; nothing was changed")]
    ShuttingDown,
}

/// Why a member did not start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Store(OpenError),
    /// A certificate, key or CA is invalid.
    #[error("invalid member credentials: {0}")]
    Credentials(String),
    /// openraft rejected the timing or the snapshot policy.
    #[error("invalid Raft settings: {0}")]
    Settings(String),
    #[error("failed to start the Raft member: {0}")]
    Fatal(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InitError {
    /// The store already contains a log.
    #[error("this member already has a Raft log; a cluster can be initialized only once")]
    AlreadyInitialized,
    #[error("this member stopped after a fatal error: {0}")]
    Fatal(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MembershipError {
    #[error("this member is not the leader")]
    NotLeader,
    /// Only one change can be in progress at a time.
    #[error("an earlier membership change is not committed yet")]
    InProgress,
    /// The change is invalid for the current membership.
    #[error("membership change rejected: {0}")]
    Refused(String),
    /// The change may have been appended and may still commit.
    #[error("the outcome of the membership change is unknown")]
    Unknown,
    #[error("this member stopped after a fatal error: {0}")]
    Fatal(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TransferError {
    #[error("this member is not the leader")]
    NotLeader,
    /// The target is not a voter, or is already the leader. The transfer did not start.
    #[error("cannot transfer leadership: {0}")]
    BadTarget(String),
    /// The target did not catch up or respond in time. The transfer did not start.
    #[error("cannot transfer leadership because the target is not ready: {0}")]
    TargetNotReady(String),
    /// The transfer started, but a member other than the target was elected.
    #[error("member {leader} became the leader instead, in term {term}")]
    OtherLeaderElected { leader: u64, term: u64 },
    #[error("the leadership transfer timed out; the cluster may have no leader for a few seconds")]
    TimedOut,
    #[error("this member stopped after a fatal error: {0}")]
    Fatal(String),
}
