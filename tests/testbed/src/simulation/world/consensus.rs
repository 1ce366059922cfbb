//! Simulates Raft consensus for the deterministic simulation (`World`): elects leaders, appends and
//! commits entries in the model log, and applies them on each member.
//!
//! Each committed entry also goes to the oracle, the checker that tests the invariants on its own
//! copy of the cluster state. A leader starts its term with an `OpenTerm` command. It then proposes
//! periodic ticks, which advance the replicated clock and report how slow commits are.

use aegis_updates_cluster::state_machine::apply::{apply, apply_first_of_term, apply_membership};
use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::submission::{Submission, run_ms};
use aegis_updates_cluster::state_machine::{managed_state, persistence, snapshots};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::TICK_INTERVAL;

use super::World;
use super::log::{Entry, Payload, ProposalId};
use super::member::LeaderState;

/// Members compare state digests at every multiple of this log index.
const DIGEST_CHECK_INTERVAL: usize = 32;

impl World {
    /// Runs one consensus step. A leader with a quorum commits and delivers entries. Otherwise an
    /// election starts after the timeout.
    pub fn step_raft(&mut self) {
        self.step_down();
        // A restarted leader has lost its leadership and must win an election again.
        let leader = self
            .log
            .leader
            .filter(|leader| self.is_awake(*leader) && self.leads(*leader));
        let reachable = leader
            .map(|leader| self.reachable_members(leader))
            .unwrap_or_default();
        match leader.filter(|_| self.log.has_quorum(&reachable)) {
            Some(leader) => {
                self.log.acknowledged_ms = self.now;
                // Tell the oracle how long the quorum was recently lost, if at all.
                self.oracle.times.gap_ms = self.truth.record_quorum(self.now);
                let now = self.now;
                if let Some(leadership) = &mut self.member_mut(leader).leader_state {
                    leadership.acknowledged_ms = now;
                    leadership
                        .last_response_ms
                        .extend(reachable.iter().map(|member| (*member, now)));
                }
                for member in &reachable {
                    self.member_mut(*member).agent.contact_ms = now;
                }
                self.commit(leader, &reachable);
            }
            None if self.now - self.log.acknowledged_ms > self.config.election_ms => {
                self.elect_any()
            }
            None => {}
        }
    }

    /// Returns the running voters and learners that this member can reach in both directions,
    /// including itself.
    pub fn reachable_members(&self, from: MemberId) -> Vec<MemberId> {
        let is_linked = |to: MemberId| {
            to == from || (self.links.is_connected(from, to) && self.links.is_connected(to, from))
        };
        let is_running_member = |member: &&super::member::Member| {
            member.is_awake() && self.log.members.contains(&member.id)
        };
        self.members
            .iter()
            .filter(is_running_member)
            .map(|member| member.id)
            .filter(|to| is_linked(*to))
            .collect()
    }

    /// Makes leaders of old terms step down once they can reach the current leader.
    fn step_down(&mut self) {
        let (term, leader) = (self.log.term, self.log.leader);
        for member_index in 0..self.members.len() {
            let member = &self.members[member_index];
            let is_stale_leader = member
                .leader_state
                .as_ref()
                .is_some_and(|leadership| leadership.term < term);
            if is_stale_leader
                && member.is_awake()
                && leader.is_some_and(|leader| self.reachable_members(member.id).contains(&leader))
            {
                self.members[member_index].leader_state = None;
            }
        }
    }

    fn elect_any(&mut self) {
        let mut candidates: Vec<_> = self.log.voters.iter().copied().collect();
        while !candidates.is_empty() {
            let candidate_index = self.random.between(0, candidates.len() as u64 - 1) as usize;
            let candidate = candidates.swap_remove(candidate_index);
            if self.elect(candidate) {
                return;
            }
        }
    }

    /// Elects the candidate if it is running, has every committed entry and reaches a majority.
    /// Returns true on success.
    pub fn elect(&mut self, candidate: MemberId) -> bool {
        if !self.is_awake(candidate)
            || !self
                .log
                .may_lead(candidate, &self.reachable_members(candidate))
        {
            return false;
        }
        let lost = self.log.elect(candidate, self.now, &mut self.random);
        let (now, term) = (self.now, self.log.term);
        self.trace.record(
            now,
            format_args!(
                "member {candidate} leads term {term}, {} proposals lost",
                lost.len()
            ),
        );
        self.coverage.leader_changes += 1;
        self.coverage.proposals_lost += lost.len() as u64;
        self.member_mut(candidate).leader_state = Some(LeaderState::new(term, now));
        true
    }

    /// Commits the entries that are ready and passes them to the oracle. The leader applies them at
    /// once, and each reachable follower usually does.
    fn commit(&mut self, leader: MemberId, reachable: &[MemberId]) {
        let first_offset = self.log.len();
        let count = self.log.advance(reachable, self.now, &mut self.random);
        for offset in first_offset..first_offset + count {
            let (position, entry) = self.log.entry(offset);
            let (position, entry) = (position, entry.clone());
            self.notify_oracle(position, &entry);
        }
        for member in reachable {
            // A follower that is not lagging receives the entries in 80% of the steps.
            let delivered = *member == leader || (!self.lags(*member) && self.random.percent(80));
            if delivered && self.member(*member).applied < self.log.len() {
                self.deliver(*member);
            }
        }
    }

    /// Returns whether this member believes that it leads the current term.
    pub fn leads(&self, id: MemberId) -> bool {
        let leadership = self.member(id).leader_state.as_ref();
        leadership.is_some_and(|leadership| leadership.term == self.log.term)
    }

    /// Returns when this voter last responded to this leader.
    pub fn last_response_ms(&self, leader: MemberId, voter: MemberId) -> u64 {
        let leadership = self.member(leader).leader_state.as_ref();
        leadership
            .and_then(|leadership| leadership.last_response_ms.get(&voter))
            .copied()
            .unwrap_or(0)
    }

    fn lags(&self, member: MemberId) -> bool {
        self.now < self.member(member).lags_until_ms
    }

    /// Applies all outstanding committed entries to a member's state and notifies its agent. If a
    /// state snapshot has begun, the member also backs up its database and approves the snapshot.
    fn deliver(&mut self, id: MemberId) {
        let length = self.log.len();
        self.log.mark_stored(id, length);
        let now = self.now;
        let member_index = self.index_of(id);
        let mut tick_ms = None;
        let mut snapshot_digests = Vec::new();
        while self.members[member_index].applied < length {
            let (position, entry) = self.log.entry(self.members[member_index].applied);
            let member = &mut self.members[member_index];
            match &entry.payload {
                Payload::Blank => {
                    apply_first_of_term(&mut member.state, position);
                    // A member receives the blank entry at about its append time, but applies it
                    // only with the next commit.
                    let received_ms = entry.appended_ms.max(member.booted_ms);
                    let elected = Some(member.moment(received_ms));
                    member.elected_before = std::mem::replace(&mut member.elected, elected);
                }
                Payload::Membership {
                    voters,
                    members,
                    joint,
                } => {
                    apply_membership(&mut member.state, position, voters, members, *joint);
                }
                Payload::Submission(submission) => {
                    apply(&mut member.state, position, submission);
                    member.appended = Some(member.moment(now));
                    (member.elected, member.elected_before) = (None, None);
                }
            }
            // If this entry began a state snapshot, compute the digest that the member will sign.
            if let Some(id) = snapshots::captured_at(&member.state, position.index) {
                snapshot_digests
                    .extend(managed_state::digest(&member.state).map(|digest| (id, digest)));
            }
            member.applied += 1;
            (member.applied_ms, member.stamped_ms) = (now, now);
            // If this is the leader's own tick, record its total delay. The next tick reports that
            // delay, unless this one already reported nearly all of it.
            if let (Some(proposal), Some(leadership)) =
                (entry.proposal_id, &mut member.leader_state)
            {
                leadership.in_flight.remove(&proposal);
                if let Some(tick) = leadership.tick.take_if(|tick| tick.proposal_id == proposal) {
                    let total_ms = now - tick.due_ms;
                    // The leader sees the commit only when it applies it, so apply lag counts too.
                    tick_ms = Some(now - entry.appended_ms);
                    let was_reported =
                        tick.reported_ms > 0 && total_ms - tick.reported_ms <= TICK_INTERVAL.0;
                    leadership.unreported_ms = if was_reported { 0 } else { total_ms };
                    leadership.tick_due_ms = leadership.tick_due_ms.map(|due_ms| due_ms.max(now));
                }
            }
            if member.applied.is_multiple_of(DIGEST_CHECK_INTERVAL) {
                let digest = persistence::digest(&member.state);
                let index = member.applied;
                self.oracle
                    .check_digest(id, index, digest.map_err(|error| error.to_string()));
            }
        }
        if let Some(latency_ms) = tick_ms {
            self.oracle.times.record_tick(latency_ms, now);
        }
        self.send_applied_state(id);
        self.back_up_database(id);
        for (snapshot, digest) in snapshot_digests {
            self.approve_snapshot(id, snapshot, digest);
        }
    }

    /// Appends a command on a member that believes it is the leader. The entry may never be
    /// committed. Returns `None` if the member does not lead or has not yet applied its `OpenTerm`.
    pub fn append(
        &mut self,
        id: MemberId,
        actor: Principal,
        reason: Option<String>,
        command: Command,
    ) -> Option<ProposalId> {
        let now = self.now;
        let member_index = self.index_of(id);
        let term = self.members[member_index]
            .leader_state
            .as_ref()
            .map(|leadership| leadership.term)?;
        let is_open_term_command = matches!(command, Command::OpenTerm(_));
        let member = &mut self.members[member_index];
        let applied_term = &member.state.head.term;
        let is_term_open = applied_term.opened && applied_term.number == term;
        if !(is_open_term_command || is_term_open) {
            // The leader accepts no other writes until it has applied its `OpenTerm`.
            return None;
        }
        member.proposal_count += 1;
        let proposal = ProposalId {
            member: id,
            number: member.proposal_count,
        };
        let elapsed_ms = now - member.stamped_ms;
        // How far the entry may advance run time, the replicated clock for deadlines.
        let run_ms = run_ms(elapsed_ms, now - member.applied_ms);
        member.stamped_ms = now;
        let wall_ms = self.cluster_wall_ms(id);
        let submission = Submission {
            elapsed_ms,
            run_ms,
            wall_ms,
            actor,
            reason,
            request: None,
            command,
        };
        if term != self.log.term || self.log.leader != Some(id) {
            // This leader is deposed, so the entry will never reach a majority.
            self.coverage.proposals_lost += 1;
            return Some(proposal);
        }
        self.update_wall_bound(id);
        if !is_open_term_command {
            self.members[member_index].appended = Some(self.members[member_index].moment(now));
        }
        let entry = Entry {
            term,
            leader: id,
            appended_ms: now,
            payload: Payload::Submission(Box::new(submission)),
            proposal_id: Some(proposal),
        };
        // Choose the commit latency in milliseconds. An injected fault makes it much longer.
        let is_slow = self.now < self.slow_commits_until_ms;
        let delay = if is_slow {
            self.random.between(200, 2_500)
        } else {
            self.random.between(1, 40)
        };
        self.coverage.proposals_late += u64::from(is_slow);
        self.log.append(entry, now + delay);
        Some(proposal)
    }
}
