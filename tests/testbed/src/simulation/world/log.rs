//! The simulation's abstract model of Raft: one committed log, one leader per term, and uncommitted
//! entries that may be lost when the leader changes. It does not interpret commands.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::quorum_math::majority;

use crate::simulation::random::Random;

#[derive(Debug, Clone)]
pub enum Payload {
    /// The empty entry that Raft appends at the start of a term.
    Blank,
    Membership {
        voters: Vec<MemberId>,
        members: Vec<MemberId>,
        /// Whether this is the intermediate (joint) configuration of a membership change.
        joint: bool,
    },
    /// A command for the state machine, with its author and timestamps.
    Submission(Box<Submission>),
}

#[derive(Debug, Clone)]
pub struct Entry {
    pub term: u64,
    pub leader: MemberId,
    pub appended_ms: u64,
    pub payload: Payload,
    /// Identifies the proposal to the member that waits for its result.
    pub proposal_id: Option<ProposalId>,
}

/// A proposal ID, with which the proposer recognizes its entry when it is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProposalId {
    pub member: MemberId,
    pub number: u64,
}

/// An uncommitted entry, and the earliest time at which it can commit.
struct Pending {
    entry: Entry,
    ready_ms: u64,
}

pub struct Log {
    pub term: u64,
    /// The leader of `term`, even if it is down.
    pub leader: Option<MemberId>,
    /// When a majority of the voters last responded to that leader.
    pub acknowledged_ms: u64,
    pub voters: BTreeSet<MemberId>,
    pub members: BTreeSet<MemberId>,
    committed: Vec<Entry>,
    pending: Vec<Pending>,
    /// Number of committed entries that each member has stored.
    stored: BTreeMap<MemberId, usize>,
}

impl Log {
    pub fn new() -> Self {
        Self {
            term: 0,
            leader: None,
            acknowledged_ms: 0,
            voters: BTreeSet::new(),
            members: BTreeSet::new(),
            committed: Vec::new(),
            pending: Vec::new(),
            stored: BTreeMap::new(),
        }
    }

    /// Returns the number of committed entries.
    pub fn len(&self) -> usize {
        self.committed.len()
    }

    /// Returns the committed entry at a zero-based offset. Its log index is `at + 1`.
    pub fn entry(&self, at: usize) -> (Position, &Entry) {
        let entry = &self.committed[at];
        let position = Position {
            index: at as u64 + 1,
            term: entry.term,
            leader: entry.leader,
        };
        (position, entry)
    }

    pub fn pending(&self) -> impl Iterator<Item = &Entry> {
        self.pending.iter().map(|pending| &pending.entry)
    }

    pub fn mark_stored(&mut self, member: MemberId, up_to: usize) {
        let stored_count = self.stored.entry(member).or_default();
        *stored_count = (*stored_count).max(up_to);
    }

    /// Appends an entry on the leader. It commits no earlier than `ready_ms`, and possibly never.
    pub fn append(&mut self, entry: Entry, ready_ms: u64) {
        self.pending.push(Pending { entry, ready_ms });
    }

    /// Commits the entries that are ready and returns their number. Does nothing unless
    /// `reachable`, the members that the leader can reach, form a quorum.
    pub fn advance(&mut self, reachable: &[MemberId], now_ms: u64, random: &mut Random) -> usize {
        let Some(leader) = self.leader else { return 0 };
        if !self.has_quorum(reachable) {
            return 0;
        }
        let ready_count = self
            .pending
            .iter()
            .take_while(|pending| pending.ready_ms <= now_ms)
            .count();
        for pending in self.pending.drain(..ready_count) {
            if let Payload::Membership {
                voters, members, ..
            } = &pending.entry.payload
            {
                self.voters = voters.iter().copied().collect();
                self.members = members.iter().copied().collect();
            }
            self.committed.push(pending.entry);
        }
        // Store the new entries on the leader, on enough random voters for a majority, and possibly
        // on more members.
        if ready_count > 0 {
            let length = self.committed.len();
            self.mark_stored(leader, length);
            let mut others: Vec<_> = reachable
                .iter()
                .copied()
                .filter(|member| *member != leader)
                .collect();
            let needed = majority(self.voters.len()).saturating_sub(1);
            let mut voters_stored = 0;
            while !others.is_empty() && (voters_stored < needed || random.percent(70)) {
                let index = random.between(0, others.len() as u64 - 1) as usize;
                let member = others.swap_remove(index);
                voters_stored += usize::from(self.voters.contains(&member));
                self.mark_stored(member, length);
            }
        }
        ready_count
    }

    pub fn has_quorum(&self, reachable: &[MemberId]) -> bool {
        let voters = self
            .voters
            .iter()
            .filter(|voter| reachable.contains(voter))
            .count();
        voters >= majority(self.voters.len())
    }

    /// Returns whether the candidate can be elected: it is a voter with every committed entry, and
    /// the members in `reachable` form a majority.
    pub fn may_lead(&self, candidate: MemberId, reachable: &[MemberId]) -> bool {
        self.voters.contains(&candidate)
            && self.stored.get(&candidate).copied().unwrap_or(0) >= self.committed.len()
            && self.has_quorum(reachable)
    }

    /// Starts a new term. A random prefix of the uncommitted entries survives, as if the new leader
    /// had received it. Returns the lost entries.
    pub fn elect(&mut self, leader: MemberId, now_ms: u64, random: &mut Random) -> Vec<Entry> {
        let surviving = random.between(0, self.pending.len() as u64) as usize;
        let lost = self
            .pending
            .split_off(surviving)
            .into_iter()
            .map(|pending| pending.entry)
            .collect();
        // A leader commits entries of earlier terms only together with one of its own (Raft 5.4.2).
        for pending in &mut self.pending {
            pending.ready_ms = now_ms;
        }
        self.term += 1;
        self.leader = Some(leader);
        self.acknowledged_ms = now_ms;
        let blank = Entry {
            term: self.term,
            leader,
            appended_ms: now_ms,
            payload: Payload::Blank,
            proposal_id: None,
        };
        self.append(blank, now_ms + random.between(1, 30));
        lost
    }
}
