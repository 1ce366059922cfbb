//! The paths and messages of the Raft protocol between members, and their conversions to and from
//! openraft's types.
//!
//! Messages are this crate's own records, encoded as MessagePack with named fields, so that an
//! update of openraft needs no new cluster version.
//!
//! A *report number* is a counter that each member sends to its peers, so that they can detect if
//! its store was restored from an old copy (see `store::reports`).

use std::collections::BTreeMap;

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::lateness::SendTime;
use crate::history::History;
use crate::types::{
    EntryRecord, LogId, LogIdRecord, MembershipRecord, SnapshotMetaRecord, Types, Vote, VoteRecord,
};

/// Paths with this prefix are reserved for Raft and never reach the application's handler.
pub(super) const PREFIX: &str = "/raft/";
pub(super) const VOTE: &str = "/raft/vote";
pub(super) const PRE_VOTE: &str = "/raft/pre-vote";
pub(super) const APPEND: &str = "/raft/append";
pub(super) const TRANSFER: &str = "/raft/transfer-leader";
pub(super) const SNAPSHOT_CHUNK: &str = "/raft/snapshot/chunk";
pub(super) const SNAPSHOT_INSTALL: &str = "/raft/snapshot/install";
pub(super) const READ_INDEX: &str = "/raft/read-index";
pub(super) const REPORT: &str = "/raft/report";
/// A header on every request. It holds the highest report number that the sender has stored for the
/// receiver.
pub(super) const KNOWN_REPORT_HEADER: &str = "x-heard";
/// The only path that a peer without a certificate may call.
pub const JOIN: &str = "/join";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WireVoteRequest {
    #[serde(rename = "ballot")]
    pub(super) vote: VoteRecord,
    #[serde(rename = "last")]
    last_log_id: Option<LogIdRecord>,
    /// The leader authorized this election, so a voter ignores its leader lease.
    leadership_transfer: bool,
    /// What the sender has applied.
    pub(super) history: History,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WireVoteResponse {
    #[serde(rename = "ballot")]
    vote: VoteRecord,
    pub(super) granted: bool,
    #[serde(rename = "last")]
    last_log_id: Option<LogIdRecord>,
    /// The report number that the voter stored together with this vote.
    pub(super) report: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AppendRequest {
    #[serde(rename = "ballot")]
    pub(super) vote: VoteRecord,
    #[serde(rename = "previous")]
    prev_log_id: Option<LogIdRecord>,
    #[serde(rename = "records")]
    entries: Vec<EntryRecord>,
    #[serde(rename = "committed")]
    leader_commit: Option<LogIdRecord>,
    /// The leader's clock when it sent the request, from which the follower estimates the delay.
    pub(super) sent: SendTime,
    /// How long before `sent` the leader last appended an entry. It is 0 in a request without
    /// entries.
    pub(super) age_ms: u64,
    /// What the sender has applied.
    pub(super) history: History,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AppendResponse {
    Success,
    /// Only the entries up to this log ID were accepted.
    Partial(Option<LogIdRecord>),
    Conflict,
    #[serde(rename = "Higher")]
    HigherVote(VoteRecord),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TransferRequest {
    pub(super) from: VoteRecord,
    to: u64,
    #[serde(rename = "last")]
    last_log_id: Option<LogIdRecord>,
}

/// The response to a leadership transfer. The failures mirror openraft's `TransferLeaderError`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TransferResponse {
    Permitted,
    VoteChanged {
        expected: VoteRecord,
        actual: VoteRecord,
    },
    NotFlushed {
        expected: Option<LogIdRecord>,
        actual: Option<LogIdRecord>,
    },
}

/// The number of snapshot bytes that the receiver has so far.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ChunkResponse {
    pub(super) bytes: u64,
}

/// Asks the receiver to install the snapshot whose chunks it has received.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct InstallRequest {
    #[serde(rename = "ballot")]
    pub(super) vote: VoteRecord,
    #[serde(rename = "covered")]
    pub(super) meta: SnapshotMetaRecord,
    pub(super) sha256: [u8; 32],
    pub(super) bytes: u64,
    /// What the sender has applied.
    pub(super) history: History,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum InstallResponse {
    /// The receiver's vote. The snapshot was installed unless this is higher than the sender's
    /// vote.
    #[serde(rename = "Ballot")]
    Vote(VoteRecord),
    /// Some of the snapshot has not been received.
    Incomplete,
    /// The received snapshot is malformed or has the wrong checksum.
    Damaged,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReadIndexRequest {
    pub(super) timeout_ms: u64,
}

/// A progress report, which lets peers detect a restored store. See `store::reports`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReportRequest {
    pub(super) number: u64,
    /// The sender's own address, and the address changes announced to it. Relaying them lets two
    /// members that both moved find each other.
    pub(super) addresses: BTreeMap<u64, String>,
    pub(super) store: StoreReport,
}

/// What a member reports about its own store.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StoreReport {
    pub(super) history: History,
    pub(super) diverged_at: Option<u64>,
    pub(crate) is_outdated: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportResponse {
    /// The highest report number that the responder had stored for the requester before this
    /// request.
    pub(crate) number: u64,
    /// False if the responder's own store is outdated, in which case the response does not count
    /// toward a majority.
    #[serde(rename = "whole")]
    pub(crate) store_is_current: bool,
    /// The responder's membership, which may have changed while the requester was offline.
    #[serde(rename = "configured")]
    pub(crate) membership: MembershipRecord,
    pub(crate) store: StoreReport,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ReadIndexResponse {
    #[serde(rename = "At")]
    Index(u64),
    NotLeader,
    QuorumLost,
}

fn to_record(id: Option<LogId>) -> Option<LogIdRecord> {
    id.map(LogIdRecord::from)
}

fn to_log_id(record: Option<LogIdRecord>) -> Option<LogId> {
    record.map(LogId::from)
}

impl From<VoteRequest<Types>> for WireVoteRequest {
    fn from(request: VoteRequest<Types>) -> Self {
        let VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from,
        } = request;
        Self {
            vote: vote.into(),
            last_log_id: to_record(last_log_id),
            leadership_transfer: leadership_transfer_from.is_some(),
            history: History::default(),
        }
    }
}

impl WireVoteRequest {
    /// Converts the request for a voter whose own vote is `current`.
    ///
    /// openraft needs the vote of the leader that authorized a transfer, but the message has only a
    /// flag. The target campaigns in the term after that leader's, and a term has one leader. The
    /// flag therefore overrides the voter's lease only if that lease is for the preceding term.
    pub(super) fn into_request(self, current: VoteRecord) -> VoteRequest<Types> {
        let Self {
            history: _,
            vote,
            last_log_id,
            leadership_transfer,
        } = self;
        let is_authorized = leadership_transfer
            && current.committed
            && vote.term.checked_sub(1) == Some(current.term);
        VoteRequest {
            vote: vote.into(),
            last_log_id: to_log_id(last_log_id),
            leadership_transfer_from: is_authorized.then(|| Vote::from(current)),
        }
    }
}

impl WireVoteResponse {
    pub(super) fn new(response: VoteResponse<Types>, report: u64) -> Self {
        let VoteResponse {
            vote,
            vote_granted,
            last_log_id,
        } = response;
        Self {
            vote: vote.into(),
            granted: vote_granted,
            last_log_id: to_record(last_log_id),
            report,
        }
    }
}

impl From<WireVoteResponse> for VoteResponse<Types> {
    fn from(response: WireVoteResponse) -> Self {
        let WireVoteResponse {
            vote,
            granted,
            last_log_id,
            report: _,
        } = response;
        Self {
            vote: vote.into(),
            vote_granted: granted,
            last_log_id: to_log_id(last_log_id),
        }
    }
}

impl AppendRequest {
    pub(super) fn new(
        request: AppendEntriesRequest<Types>,
        sent: SendTime,
        history: History,
    ) -> Self {
        let AppendEntriesRequest {
            vote,
            prev_log_id,
            entries,
            leader_commit,
        } = request;
        Self {
            vote: vote.into(),
            prev_log_id: to_record(prev_log_id),
            entries: entries.into_iter().map(EntryRecord::from).collect(),
            leader_commit: to_record(leader_commit),
            sent,
            age_ms: 0,
            history,
        }
    }

    pub(super) const fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Returns the IDs that this request shows to be in the leader's log.
    pub(super) fn log_ids(&self) -> impl Iterator<Item = LogIdRecord> {
        let entries = self.entries.iter().map(|entry| entry.log_id);
        entries.chain(self.prev_log_id)
    }
}

impl TryFrom<AppendRequest> for AppendEntriesRequest<Types> {
    type Error = std::io::Error;

    fn try_from(request: AppendRequest) -> std::io::Result<Self> {
        let AppendRequest {
            vote,
            prev_log_id,
            entries,
            leader_commit,
            sent: _,
            age_ms: _,
            history: _,
        } = request;
        Ok(Self {
            vote: vote.into(),
            prev_log_id: to_log_id(prev_log_id),
            entries: entries
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            leader_commit: to_log_id(leader_commit),
        })
    }
}

impl From<AppendResult<Types>> for AppendResponse {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            // openraft accepts either all of a request's entries or none.
            Ok(_) => Self::Success,
            // Without a hint, the leader finds the matching entry by binary search.
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl AppendResponse {
    /// Converts the response to a request for the entries after `previous`, up to `last`. Returns
    /// `None` if that request cannot have this response.
    pub(super) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<Types>> {
        match self {
            Self::Success => Some(Ok(last)),
            Self::Partial(accepted) => {
                let accepted = to_log_id(accepted);
                (previous..=last)
                    .contains(&accepted)
                    .then_some(Ok(accepted))
            }
            Self::Conflict => {
                previous.map(|log_id| Err(AppendError::Conflict { log_id, hint: None }))
            }
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote.into()))),
        }
    }
}

impl From<TransferLeaderRequest<Types>> for TransferRequest {
    fn from(request: TransferLeaderRequest<Types>) -> Self {
        Self {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last_log_id: to_record(request.last_log_id().copied()),
        }
    }
}

impl From<TransferRequest> for TransferLeaderRequest<Types> {
    fn from(request: TransferRequest) -> Self {
        Self::new(
            request.from.into(),
            request.to,
            to_log_id(request.last_log_id),
        )
    }
}

impl From<TransferLeaderResponse<Types>> for TransferResponse {
    fn from(response: TransferLeaderResponse<Types>) -> Self {
        match response {
            Ok(()) => Self::Permitted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => Self::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            },
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Self::NotFlushed {
                expected: to_record(expected),
                actual: to_record(actual),
            },
        }
    }
}

impl From<TransferResponse> for TransferLeaderResponse<Types> {
    fn from(response: TransferResponse) -> Self {
        match response {
            TransferResponse::Permitted => Ok(()),
            TransferResponse::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                })
            }
            TransferResponse::NotFlushed { expected, actual } => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: to_log_id(expected),
                    actual: to_log_id(actual),
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_flag_applies_only_to_the_leader_of_the_preceding_term() {
        let leader = Vote::new_committed(4, 2);
        for (current, expected) in [
            (leader, Some(leader)),
            (Vote::new(4, 3), None),
            (Vote::new_committed(3, 2), None),
            (Vote::new_committed(5, 3), None),
        ] {
            let sent = WireVoteRequest::from(VoteRequest {
                leadership_transfer_from: Some(leader),
                ..VoteRequest::new(Vote::new(5, 1), None)
            });
            let received = sent.into_request(current.into());
            assert_eq!(received.leadership_transfer_from, expected);
        }
    }

    #[test]
    fn append_response_outside_the_request_is_rejected() {
        let id = |index| {
            Some(LogIdRecord {
                term: 1,
                leader: 1,
                index,
            })
        };
        let (previous, last) = (to_log_id(id(2)), to_log_id(id(4)));
        let partial = |index| AppendResponse::Partial(id(index)).into_result(previous, last);
        assert_eq!([1, 4, 5].map(partial), [None, Some(Ok(last)), None]);
        assert_eq!(AppendResponse::Conflict.into_result(None, last), None);
    }
}
