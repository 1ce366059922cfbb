//! Read-only copies of this member's Raft status, taken from openraft's metrics. A copy is never
//! updated, so callers should take a new one for each decision.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use openraft::{Instant, RaftMetrics, ServerState};

use crate::application::Node;
use crate::types::{Types, from_raft};

/// This member's Raft status at one point in time. Creating it copies the metrics and sends no
/// message to the Raft core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsensusView {
    /// This member.
    pub id: u64,
    /// The leader, as far as this member knows. A leader that has lost its quorum still reports
    /// itself, so check `quorum_ack_age` before relying on this.
    pub leader: Option<u64>,
    pub term: u64,
    pub role: Role,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    pub nodes: BTreeMap<u64, Node>,
    /// True while the latest membership is uncommitted or is a joint configuration.
    pub membership_changing: bool,
    /// Whether a member has responded with another cluster version.
    pub is_split: bool,
    /// The index of the last applied entry. Its effects may not be synced to disk yet.
    pub last_applied: Option<u64>,
    /// Index of the newest entry in this member's log.
    pub last_log: Option<u64>,
    /// The time since a quorum last acknowledged this leader. It is zero for a leader that is the
    /// only voter, and `None` if this member is not the leader or has not been acknowledged yet.
    pub quorum_ack_age: Option<Duration>,
    /// The replication progress of every other member. Empty unless this member is the leader.
    pub replication: BTreeMap<u64, Replication>,
    /// False once the Raft core has stopped. Unless that was a requested shutdown, the process's
    /// fatal-error hook has been called.
    pub running: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Learner,
    Follower,
    Candidate,
    Leader,
    Stopped,
}

/// The leader's view of one follower or learner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replication {
    /// The highest index known to be in that member's log.
    pub matched: Option<u64>,
    /// The time since that member's last acknowledgement, or `None` before its first one in this
    /// term.
    pub last_contact_age: Option<Duration>,
}

/// Whether this member may vote and acknowledge entries. This depends on the check for a store that
/// was restored from an old copy (see `store::reports`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Participation {
    /// The member has just started and is checking its store against its peers.
    Verifying,
    /// The check passed. The member votes and acknowledges entries.
    Full,
    /// The store is older than what the member has already acknowledged. Participating could lose
    /// committed entries, so the member neither votes nor acknowledges.
    Outdated,
    /// Two members have contradictory histories. Every member stops until `Store::recover` is run
    /// on one of them.
    Diverged,
}

impl Participation {
    /// Whether the member takes no part in Raft until an operator acts.
    pub const fn is_excluded(self) -> bool {
        matches!(self, Self::Outdated | Self::Diverged)
    }
}

/// What this member has learned by comparing its store with those of its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryView {
    /// A log index at or before which the histories of two members differ.
    pub diverged_at: Option<u64>,
    /// The peers whose history is known to contradict this member's.
    pub conflicting: BTreeSet<u64>,
    /// The peers that have reported that they are `Participation::Outdated`.
    pub restored: BTreeSet<u64>,
}

/// A small subset of the Raft status. `Member::watch` notifies on every change to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub applied: Option<u64>,
    pub leader: Option<u64>,
    pub term: u64,
    pub role: Role,
    pub running: bool,
}

impl ConsensusView {
    /// `applied` comes from the store, because openraft updates its metrics only after the proposer
    /// has received its reply.
    pub(crate) fn from_metrics(metrics: &RaftMetrics<Types>, applied: Option<u64>) -> Self {
        let membership = from_raft(metrics.membership_config.membership());
        let is_joint = membership.voters.len() > 1;
        let last_contact = metrics.heartbeat.as_ref();
        let replication = metrics.replication.iter().flatten();
        let others = replication.filter(|(id, _)| **id != metrics.id);
        // openraft tracks only acknowledgements from other members, and a sole voter gets none.
        let ack_age = metrics.last_quorum_acked.map(|instant| instant.elapsed());
        let quorum_ack_age = if is_sole_voter_leader(metrics) {
            Some(Duration::ZERO)
        } else {
            ack_age
        };
        Self {
            id: metrics.id,
            leader: metrics.current_leader,
            term: metrics.current_term,
            role: Role::from_metrics(metrics),
            voters: membership.voter_ids(),
            learners: membership.learner_ids(),
            nodes: membership.nodes,
            membership_changing: is_joint
                || metrics.committed_membership_config != metrics.membership_config,
            is_split: false,
            last_applied: applied,
            last_log: metrics.last_log_index,
            quorum_ack_age,
            replication: others
                .map(|(id, matched)| {
                    let last_contact = last_contact
                        .and_then(|last_contact| last_contact.get(id))
                        .copied()
                        .flatten();
                    let matched = matched.map(|id| id.index);
                    (
                        *id,
                        Replication {
                            matched,
                            last_contact_age: last_contact.map(|instant| instant.elapsed()),
                        },
                    )
                })
                .collect(),
            running: metrics.running_state.is_ok(),
        }
    }

    /// Returns whether this member is the leader and a quorum acknowledged it within `age_max`.
    #[cfg(any(test, feature = "testing"))]
    pub fn leads_within(&self, age_max: Duration) -> bool {
        self.role == Role::Leader && self.quorum_ack_age.is_some_and(|age| age <= age_max)
    }
}

/// Returns whether this member is the leader and the only voter, and therefore needs no acknowledgements.
fn is_sole_voter_leader(metrics: &RaftMetrics<Types>) -> bool {
    let mut voters = metrics.membership_config.voter_ids();
    metrics.state.is_leader() && voters.all(|id| id == metrics.id)
}

impl fmt::Display for Participation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Verifying => "this member is checking its store against its peers",
            Self::Full => "this member is participating in Raft",
            Self::Outdated => "this member's store was restored from an older copy",
            Self::Diverged => "the members' histories have diverged",
        })
    }
}

impl Role {
    fn from_metrics(metrics: &RaftMetrics<Types>) -> Self {
        match metrics.state {
            ServerState::Learner => Self::Learner,
            ServerState::Follower => Self::Follower,
            ServerState::Candidate => Self::Candidate,
            ServerState::Leader => Self::Leader,
            ServerState::Shutdown => Self::Stopped,
        }
    }
}

impl Progress {
    pub(crate) fn from_metrics(metrics: &RaftMetrics<Types>, applied: Option<u64>) -> Self {
        Self {
            applied,
            leader: metrics.current_leader,
            term: metrics.current_term,
            role: Role::from_metrics(metrics),
            running: metrics.running_state.is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{RaftMembership, StoredMembership};

    /// Returns the view of member 1 as a leader that no peer has acknowledged. The cluster has
    /// members 1 and 2, of which `voters` may vote.
    fn leader_view(voters: BTreeSet<u64>) -> ConsensusView {
        let mut metrics = RaftMetrics::<Types>::new_initial(1);
        metrics.state = ServerState::Leader;
        let membership = RaftMembership::new_with_defaults(vec![voters], [1, 2]);
        metrics.membership_config = StoredMembership::new(None, membership).into();
        ConsensusView::from_metrics(&metrics, None)
    }

    #[test]
    fn only_a_sole_voter_leads_without_acknowledgements() {
        assert!(leader_view([1].into()).leads_within(Duration::ZERO));
        assert!(!leader_view([1, 2].into()).leads_within(Duration::from_secs(60)));
        assert!(!leader_view([2].into()).leads_within(Duration::from_secs(60)));
    }
}
