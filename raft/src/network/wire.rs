//! The paths and messages of the Raft protocol between members, and their conversions to and from
//! openraft's types.
//!
//! Messages are this crate's own records, encoded as MessagePack with named fields. Daemons of
//! different versions therefore stay compatible when openraft's types change.

use std::collections::BTreeMap;

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::lateness::Stamp;
use crate::types::{Ballot, Configured, Covered, LogId, Position, Record, Types};

/// Paths with this prefix are reserved for Raft and never reach the application's handler.
pub(super) const PREFIX: &str = "/raft/";
pub(super) const VOTE: &str = "/raft/v1/vote";
pub(super) const PRE_VOTE: &str = "/raft/v1/pre-vote";
pub(super) const APPEND: &str = "/raft/v1/append";
pub(super) const TRANSFER: &str = "/raft/v1/transfer-leader";
pub(super) const IMAGE_CHUNK: &str = "/raft/v1/image/chunk";
pub(super) const IMAGE_INSTALL: &str = "/raft/v1/image/install";
pub(super) const READ_INDEX: &str = "/raft/v1/read-index";
pub(super) const REPORT: &str = "/raft/v1/report";
/// A header on every request. It holds the receiver's highest report number that the sender has
/// stored (see `store::reports`).
pub(super) const HEARD: &str = "x-heard";
/// The only path that a peer without a certificate may call.
pub const JOIN: &str = "/join";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VoteAsk {
    pub(super) ballot: Ballot,
    last: Option<Position>,
    /// The leader authorized this election, so a voter ignores its leader lease. Released daemons cannot decode a vote
    /// request without this field.
    leadership_transfer: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VoteAnswer {
    ballot: Ballot,
    pub(super) granted: bool,
    last: Option<Position>,
    /// The report number that the voter stored together with this vote.
    pub(super) report: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AppendAsk {
    pub(super) ballot: Ballot,
    previous: Option<Position>,
    records: Vec<Record>,
    committed: Option<Position>,
    /// The leader's clock when it sent the request. See `lateness`.
    pub(super) sent: Stamp,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AppendAnswer {
    Success,
    Partial(Option<Position>),
    Conflict,
    Higher(Ballot),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TransferAsk {
    pub(super) from: Ballot,
    to: u64,
    last: Option<Position>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TransferAnswer {
    Permitted,
    VoteChanged {
        expected: Ballot,
        actual: Ballot,
    },
    NotFlushed {
        expected: Option<Position>,
        actual: Option<Position>,
    },
}

/// The number of snapshot bytes that the receiver has so far.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Received {
    pub(super) bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InstallAsk {
    pub(super) ballot: Ballot,
    pub(super) covered: Covered,
    pub(super) sha256: [u8; 32],
    pub(super) bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum InstallAnswer {
    /// The receiver's vote. The snapshot was installed unless this is higher than the sender's
    /// vote.
    Ballot(Ballot),
    /// Some of the snapshot has not been received.
    Incomplete,
    /// The received snapshot is malformed or has the wrong checksum.
    Damaged,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReadIndexAsk {
    pub(super) timeout_ms: u64,
}

/// A progress report, which lets peers detect a restored store. See `store::reports`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) number: u64,
    /// The sender's own address, and the address changes announced to it. Relaying them lets two
    /// members that both moved find each other.
    #[serde(default)]
    pub(super) addresses: BTreeMap<u64, String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Remembered {
    /// The requester's highest report number that the responder had before this request.
    pub(crate) number: u64,
    /// False if the responder's own store is outdated, in which case the response does not count
    /// toward a majority.
    pub(crate) whole: bool,
    /// The responder's membership, which may have changed while the requester was offline.
    pub(crate) configured: Configured,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ReadIndexAnswer {
    At(u64),
    NotLeader,
    QuorumLost,
}

fn position(id: Option<LogId>) -> Option<Position> {
    id.map(Position::from)
}

fn log_id(at: Option<Position>) -> Option<LogId> {
    at.map(LogId::from)
}

impl From<VoteRequest<Types>> for VoteAsk {
    fn from(ask: VoteRequest<Types>) -> Self {
        let VoteRequest {
            vote,
            last_log_id,
            leadership_transfer,
        } = ask;
        Self {
            ballot: vote.into(),
            last: position(last_log_id),
            leadership_transfer,
        }
    }
}

impl From<VoteAsk> for VoteRequest<Types> {
    fn from(ask: VoteAsk) -> Self {
        let VoteAsk {
            ballot,
            last,
            leadership_transfer,
        } = ask;
        Self {
            vote: ballot.into(),
            last_log_id: log_id(last),
            leadership_transfer,
        }
    }
}

impl VoteAnswer {
    pub(super) fn new(answer: VoteResponse<Types>, report: u64) -> Self {
        let VoteResponse {
            vote,
            vote_granted,
            last_log_id,
        } = answer;
        Self {
            ballot: vote.into(),
            granted: vote_granted,
            last: position(last_log_id),
            report,
        }
    }
}

impl From<VoteAnswer> for VoteResponse<Types> {
    fn from(answer: VoteAnswer) -> Self {
        let VoteAnswer {
            ballot,
            granted,
            last,
            report: _,
        } = answer;
        Self {
            vote: ballot.into(),
            vote_granted: granted,
            last_log_id: log_id(last),
        }
    }
}

impl AppendAsk {
    pub(super) fn new(ask: AppendEntriesRequest<Types>, sent: Stamp) -> Self {
        let AppendEntriesRequest {
            vote,
            prev_log_id,
            entries,
            leader_commit,
        } = ask;
        Self {
            ballot: vote.into(),
            previous: position(prev_log_id),
            records: entries.into_iter().map(Record::from).collect(),
            committed: position(leader_commit),
            sent,
        }
    }
}

impl TryFrom<AppendAsk> for AppendEntriesRequest<Types> {
    type Error = std::io::Error;

    fn try_from(ask: AppendAsk) -> std::io::Result<Self> {
        let AppendAsk {
            ballot,
            previous,
            records,
            committed,
            sent: _,
        } = ask;
        Ok(Self {
            vote: ballot.into(),
            prev_log_id: log_id(previous),
            entries: records
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            leader_commit: log_id(committed),
        })
    }
}

impl From<AppendEntriesResponse<Types>> for AppendAnswer {
    fn from(answer: AppendEntriesResponse<Types>) -> Self {
        match answer {
            AppendEntriesResponse::Success => Self::Success,
            AppendEntriesResponse::PartialSuccess(upto) => Self::Partial(position(upto)),
            AppendEntriesResponse::Conflict => Self::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Self::Higher(vote.into()),
        }
    }
}

impl From<AppendAnswer> for AppendEntriesResponse<Types> {
    fn from(answer: AppendAnswer) -> Self {
        match answer {
            AppendAnswer::Success => Self::Success,
            AppendAnswer::Partial(upto) => Self::PartialSuccess(log_id(upto)),
            AppendAnswer::Conflict => Self::Conflict,
            AppendAnswer::Higher(ballot) => Self::HigherVote(ballot.into()),
        }
    }
}

impl From<TransferLeaderRequest<Types>> for TransferAsk {
    fn from(ask: TransferLeaderRequest<Types>) -> Self {
        Self {
            from: (*ask.from_leader()).into(),
            to: *ask.to_node_id(),
            last: position(ask.last_log_id().copied()),
        }
    }
}

impl From<TransferAsk> for TransferLeaderRequest<Types> {
    fn from(ask: TransferAsk) -> Self {
        Self::new(ask.from.into(), ask.to, log_id(ask.last))
    }
}

impl From<TransferLeaderResponse<Types>> for TransferAnswer {
    fn from(answer: TransferLeaderResponse<Types>) -> Self {
        match answer {
            Ok(()) => Self::Permitted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => Self::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            },
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Self::NotFlushed {
                expected: position(expected),
                actual: position(actual),
            },
        }
    }
}

impl From<TransferAnswer> for TransferLeaderResponse<Types> {
    fn from(answer: TransferAnswer) -> Self {
        match answer {
            TransferAnswer::Permitted => Ok(()),
            TransferAnswer::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                })
            }
            TransferAnswer::NotFlushed { expected, actual } => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: log_id(expected),
                    actual: log_id(actual),
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::{decode, encode};
    use crate::types::Vote;

    #[test]
    fn vote_request_carries_the_released_transfer_flag() {
        #[derive(Deserialize)]
        struct Released {
            leadership_transfer: bool,
        }
        for leadership_transfer in [false, true] {
            let request = VoteRequest {
                leadership_transfer,
                ..VoteRequest::new(Vote::new(2, 1), None)
            };
            let bytes = encode(&VoteAsk::from(request)).unwrap();
            let released: Released = decode("vote request", &bytes).unwrap();
            assert_eq!(released.leadership_transfer, leadership_transfer);
        }
    }
}
