//! openraft's type configuration, and the records that represent openraft's types on disk and on
//! the wire.
//!
//! openraft's own types are never serialized. Converting them to the records defined here keeps the
//! formats stable across openraft upgrades.

use std::cmp::Ordering;
use std::{fmt, io};

use openraft::vote::RaftLeaderId;
use serde::{Deserialize, Serialize};

use crate::application::{Membership, Node, Payload};

openraft::declare_raft_types!(
    /// Allows one leader per term, as in the Raft paper. openraft's default allows several, but the
    /// application relies on each term having a single leader.
    pub(crate) Types:
        D = Payload,
        R = Vec<u8>,
        NodeId = u64,
        Node = Node,
        Term = u64,
        LeaderId = LeaderId,
        AsyncRuntime = crate::platform::Runtime,
        ErrorSource = anyerror::AnyError,
);

pub(crate) type Entry = openraft::alias::EntryOf<Types>;
pub(crate) type EntryPayload = openraft::alias::EntryPayloadOf<Types>;
pub(crate) type LogId = openraft::alias::LogIdOf<Types>;
pub(crate) type Vote = openraft::alias::VoteOf<Types>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;
pub(crate) type RaftMembership = openraft::Membership<u64, Node>;

/// Identifies the candidate or leader that a vote is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaderId {
    term: u64,
    node: u64,
}

/// Identifies a leader elected by a quorum. It includes the member ID, so that every log ID names
/// the entry's proposer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CommittedLeaderId {
    pub(crate) term: u64,
    pub(crate) node: u64,
}

/// Two candidates in the same term are unordered, so neither vote overrides the other (Raft §5.2).
impl PartialOrd for LeaderId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match self.term.cmp(&other.term) {
            Ordering::Equal if self.node == other.node => Some(Ordering::Equal),
            Ordering::Equal => None,
            order => Some(order),
        }
    }
}

/// An elected leader overrides the candidates of its term.
impl PartialOrd<CommittedLeaderId> for LeaderId {
    fn partial_cmp(&self, other: &CommittedLeaderId) -> Option<Ordering> {
        Some(self.term.cmp(&other.term).then(Ordering::Less))
    }
}

impl PartialEq<CommittedLeaderId> for LeaderId {
    fn eq(&self, _other: &CommittedLeaderId) -> bool {
        false
    }
}

impl RaftLeaderId for LeaderId {
    type Term = u64;
    type NodeId = u64;
    type Committed = CommittedLeaderId;

    fn new(term: u64, node: u64) -> Self {
        Self { term, node }
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn node_id(&self) -> &u64 {
        &self.node
    }

    fn to_committed(&self) -> CommittedLeaderId {
        CommittedLeaderId {
            term: self.term,
            node: self.node,
        }
    }
}

impl fmt::Display for LeaderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}-N{}", self.term, self.node)
    }
}

impl fmt::Display for CommittedLeaderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}-N{}", self.term, self.node)
    }
}

/// The serialized form of a log ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogIdRecord {
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) index: u64,
}

/// The serialized form of a vote. `committed` is true once a quorum has granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoteRecord {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) committed: bool,
}

/// The serialized form of a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryRecord {
    #[serde(rename = "at")]
    pub(crate) log_id: LogIdRecord,
    #[serde(rename = "body")]
    pub(crate) payload: PayloadRecord,
}

/// The serialized form of an entry's payload. `FirstOfTerm` is openraft's blank entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PayloadRecord {
    FirstOfTerm,
    Normal(Payload),
    Membership(Membership),
}

/// A membership and the log ID of the entry that set it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipRecord {
    #[serde(rename = "at")]
    pub(crate) log_id: Option<LogIdRecord>,
    pub(crate) membership: Membership,
}

/// The last log ID and the membership that a Raft snapshot or the stored state includes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotMetaRecord {
    #[serde(rename = "last")]
    pub(crate) last_log_id: Option<LogIdRecord>,
    #[serde(rename = "configured")]
    pub(crate) last_membership: MembershipRecord,
}

impl From<LogId> for LogIdRecord {
    fn from(id: LogId) -> Self {
        Self {
            term: id.leader_id.term,
            leader: id.leader_id.node,
            index: id.index,
        }
    }
}

impl From<LogIdRecord> for LogId {
    fn from(record: LogIdRecord) -> Self {
        LogId::new(
            CommittedLeaderId {
                term: record.term,
                node: record.leader,
            },
            record.index,
        )
    }
}

impl From<Vote> for VoteRecord {
    fn from(vote: Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            node: vote.leader_id.node,
            committed: vote.committed,
        }
    }
}

impl From<VoteRecord> for Vote {
    fn from(vote: VoteRecord) -> Self {
        Vote {
            leader_id: LeaderId {
                term: vote.term,
                node: vote.node,
            },
            committed: vote.committed,
        }
    }
}

impl From<Entry> for EntryRecord {
    fn from(entry: Entry) -> Self {
        let body = match entry.payload {
            EntryPayload::Blank => PayloadRecord::FirstOfTerm,
            EntryPayload::Normal(payload) => PayloadRecord::Normal(payload),
            EntryPayload::Membership(membership) => {
                PayloadRecord::Membership(from_raft(&membership))
            }
        };
        Self {
            log_id: entry.log_id.into(),
            payload: body,
        }
    }
}

impl TryFrom<EntryRecord> for Entry {
    type Error = io::Error;

    fn try_from(record: EntryRecord) -> io::Result<Self> {
        let payload = match record.payload {
            PayloadRecord::FirstOfTerm => EntryPayload::Blank,
            PayloadRecord::Normal(payload) => EntryPayload::Normal(payload),
            PayloadRecord::Membership(membership) => EntryPayload::Membership(to_raft(membership)?),
        };
        Ok(Entry {
            log_id: record.log_id.into(),
            payload,
        })
    }
}

impl From<&StoredMembership> for MembershipRecord {
    fn from(stored: &StoredMembership) -> Self {
        Self {
            log_id: (*stored.log_id()).map(LogIdRecord::from),
            membership: from_raft(stored.membership()),
        }
    }
}

impl TryFrom<MembershipRecord> for StoredMembership {
    type Error = io::Error;

    fn try_from(record: MembershipRecord) -> io::Result<Self> {
        Ok(StoredMembership::new(
            record.log_id.map(LogId::from),
            to_raft(record.membership)?,
        ))
    }
}

impl From<&SnapshotMeta> for SnapshotMetaRecord {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id.map(LogIdRecord::from),
            last_membership: MembershipRecord::from(&meta.last_membership),
        }
    }
}

impl TryFrom<SnapshotMetaRecord> for SnapshotMeta {
    type Error = io::Error;

    fn try_from(meta: SnapshotMetaRecord) -> io::Result<Self> {
        Ok(SnapshotMeta {
            last_log_id: meta.last_log_id.map(LogId::from),
            last_membership: meta.last_membership.try_into()?,
        })
    }
}

/// Converts openraft's membership to this crate's serializable one.
pub(crate) fn from_raft(membership: &RaftMembership) -> Membership {
    Membership {
        voters: membership.get_joint_config().clone(),
        nodes: membership
            .nodes()
            .map(|(id, node)| (*id, node.clone()))
            .collect(),
    }
}

/// Converts a membership to openraft's type. Fails if a voter set is empty or contains an ID
/// without a node. A working cluster never writes either.
fn to_raft(membership: Membership) -> io::Result<RaftMembership> {
    let invalid = |reason: &dyn std::fmt::Display| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("invalid Raft membership: {reason}"),
        )
    };
    if membership.voters.iter().any(|voters| voters.is_empty()) {
        return Err(invalid(&"a voter set is empty"));
    }
    RaftMembership::new(membership.voters, membership.nodes).map_err(|error| invalid(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_without_a_possible_quorum_is_rejected() {
        let convert = |voters| {
            to_raft(Membership {
                voters,
                nodes: [].into(),
            })
        };
        assert!(convert(vec![]).is_ok(), "a new store has no voter sets");
        assert!(convert(vec![[].into()]).is_err());
        assert!(convert(vec![[1].into()]).is_err());
    }
}
