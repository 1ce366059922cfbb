//! Simulates the leader's loop around the real `decide`, the function that chooses the next step of
//! a rolling update. The loop builds the cluster view, proposes decisions and clock ticks,
//! transfers leadership and carries out membership changes. It also evaluates requests for permits.
//!
//! Each decision is checked against the invariants in `docs/internals/invariants.md`. Violations go
//! to `self.oracle`.

use std::collections::BTreeMap;

use aegis_updates_cluster::advice::delays;
use aegis_updates_cluster::decision::decide::decide;
use aegis_updates_cluster::decision::permit;
use aegis_updates_cluster::state_machine::commands::{
    Change, CloseMembership, Command, OpenTerm, Purpose, RecordHandoffFailure, Tick,
};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::{HEALTH_AGE_MAX, QUORUM_ACK_AGE_MAX, TICK_INTERVAL};
use aegis_updates_model::fleet::intent::Permit;
use aegis_updates_model::fleet::view::{ClusterView, Voter};

use super::log::{Entry, Payload};
use super::member::{Moment, PendingTick};
use super::{Event, World};
use crate::simulation::invariants::{convergence, quorum_loss, voter_majority};

/// The leader stops waiting for a proposal after this long. If it still commits, the state shows
/// it.
const PROPOSAL_TIMEOUT_MS: u64 = 2_000;
/// A handoff counts as failed after this long.
const HANDOFF_TIMEOUT_MS: u64 = 2_000;

impl World {
    /// Runs one iteration of the loop, if this member believes that it is the leader.
    pub fn step_leader(&mut self, id: MemberId) {
        let now = self.now;
        let member_index = self.index_of(id);
        let member = &mut self.members[member_index];
        let Some(leadership) = member.leader_state.as_mut() else {
            return;
        };
        leadership
            .in_flight
            .retain(|_, sent_ms| now - *sent_ms < PROPOSAL_TIMEOUT_MS);
        let head = &member.state.head;
        // Wait until the first entry of this term is applied.
        if head.term.number != leadership.term || head.term.leader != Some(id) {
            return;
        }
        // A new leader must commit `OpenTerm` before any other command.
        if !head.term.opened {
            if leadership.in_flight.is_empty() {
                // `OpenTerm` reports the longest gap since the last proposed entry. Each election
                // proves a quorum, so it ends a gap.
                let elections = member.elected_before.into_iter().chain(member.elected);
                let moments = member.appended.into_iter().chain(elections);
                let moments: Vec<_> = moments.chain([member.moment(now)]).collect();
                let gaps = moments.windows(2).map(|pair| idle_ms(pair[0], pair[1]));
                let open_term = OpenTerm::after(&member.state, member.appended.and(gaps.max()));
                self.propose(id, Command::OpenTerm(open_term));
            }
            return;
        }
        // Periodic duties.
        self.probe_unreachable(id);
        self.tick(id);
        self.change_membership(id);
        if self.poll_handoff(id) {
            return;
        }
        // Make one decision at a time.
        let in_flight = self.members[member_index]
            .leader_state
            .as_ref()
            .is_some_and(|leadership| !leadership.in_flight.is_empty());
        if in_flight {
            return;
        }
        let view = self.view(id);
        let decision = decide(&self.members[member_index].state, &view);
        let waits = delays::waits(&self.members[member_index].state, &view, &decision);
        let has_several_plans = self.members[member_index].state.active_plans().count() > 1;
        self.coverage.concurrent_plan_steps += u64::from(has_several_plans);
        // Check that the rollback of an unhealthy node does not wait for the limit on unavailable
        // nodes (I11), and that the decision agrees with the evidence about lost databases.
        let result =
            convergence::check_slot_waits(&self.members[member_index].state, &view, &waits);
        if let Err(detail) = result {
            self.oracle.record_violation("I11", detail);
        }
        let evidence = self.health_evidence(id);
        let proposed_command = decision.proposal.as_ref();
        // R7 decides whether a database that is unhealthy but responds counts as lost.
        let mut samples = view.hosts.values().filter_map(|host| host.fresh_sample());
        let is_clear_cut = samples.all(|it| it.healthy || !it.has_response);
        if is_clear_cut
            && let Err(detail) = quorum_loss::check_decision(
                &self.members[member_index].state,
                &evidence,
                proposed_command,
            )
        {
            self.oracle.record_violation("losses", detail);
        }
        let gates = waits.iter().map(|wait| wait.code.as_str());
        self.coverage.record_blocked_gates(gates, has_several_plans);
        self.waits = waits;
        // Carry out the decision.
        if let Some(command) = decision.proposal {
            if let Command::Grant(grant) = &command
                && grant.purpose == Purpose::Update
            {
                self.check_remaining_voters(id, &grant.node);
            }
            self.check_unhealthy_evidence(id, &command);
            self.propose(id, command);
        }
        if let Some(target) = decision.handoff {
            self.start_handoff(id, target);
        }
    }

    /// Checks invariant I3 for a grant. The voters that recently responded to this leader must form
    /// a majority without the candidate and the nodes already being updated.
    fn check_remaining_voters(&mut self, id: MemberId, candidate: &NodeName) {
        let state = &self.member(id).state;
        // A hard fork stops all databases together, while the daemons keep running.
        if state.active_plans().any(|plan| plan.strategy.hard_fork) {
            return;
        }
        // A repair may restart the nodes that are out of service together.
        let view = self.view(id);
        let is_out = view
            .fresh_sample(candidate)
            .is_some_and(|it| !it.healthy || !it.ready || it.drained);
        if is_out
            && state
                .active_plans()
                .any(|plan| plan.strategy.allow_downtime)
        {
            return;
        }
        let is_unaffected = |voter: &&MemberId| {
            let node = state.node_of_member(**voter);
            node.is_none_or(|node| node.name != *candidate && node.slot.is_none())
        };
        // The extra 200 ms is a tolerance on the product's limit.
        let responded_recently = |voter: &&MemberId| {
            **voter == id
                || self.now - self.last_response_ms(id, **voter) <= QUORUM_ACK_AGE_MAX.0 + 200
        };
        let configured = &state.head.membership.voters;
        let reachable_count = configured
            .iter()
            .filter(is_unaffected)
            .filter(responded_recently)
            .count();
        if let Err(detail) = voter_majority::check(reachable_count, configured.len()) {
            self.oracle.record_violation("I3", detail);
        }
    }

    /// Proposes one of the leader's own decisions. In the fault phase, the append is sometimes
    /// delayed.
    fn propose(&mut self, id: MemberId, command: Command) {
        let is_delayed = self.in_fault_phase() && self.random.percent(4);
        let now = self.now;
        let member_index = self.index_of(id);
        let Some(leadership) = self.members[member_index].leader_state.as_mut() else {
            return;
        };
        if is_delayed {
            let term = leadership.term;
            self.coverage.decisions_late += 1;
            // A delayed decision is not in flight, so the next step may make it again.
            let delay = self.random.between(300, 4_000);
            self.schedule(
                now + delay,
                Event::Append {
                    member: id,
                    term,
                    command: Box::new(command),
                },
            );
            return;
        }
        let actor = Principal::Member { member: id };
        if let Some(proposal) = self.append(id, actor, None, command)
            && let Some(leadership) = self.members[member_index].leader_state.as_mut()
        {
            leadership.in_flight.insert(proposal, now);
        }
    }

    /// Appends a delayed decision, if the member still leads the term in which it was made.
    pub fn append_late(&mut self, id: MemberId, term: u64, command: Command) {
        if self
            .member(id)
            .leader_state
            .as_ref()
            .is_some_and(|leadership| leadership.term == term)
        {
            self.append(id, Principal::Member { member: id }, None, command);
        }
    }

    /// Builds the input to `decide` from this leader's health samples and replication state.
    pub fn view(&self, id: MemberId) -> ClusterView {
        let member = self.member(id);
        let Some(leadership) = &member.leader_state else {
            return ClusterView::default();
        };
        let head = &member.state.head;
        let hosts: BTreeMap<NodeName, _> = member
            .state
            .nodes
            .keys()
            .map(|name| (name.clone(), leadership.host_view(name, self.now)))
            .collect();
        let deposed = leadership.term != self.log.term;
        let voter = |voter: &MemberId| {
            // A voter may be up to 128 entries behind and still count as caught up.
            let is_close_to_head =
                self.log.len() - self.member(*voter).applied.min(self.log.len()) <= 128;
            let responded_recently =
                self.now - self.last_response_ms(id, *voter) <= QUORUM_ACK_AGE_MAX.0;
            (
                *voter,
                Voter {
                    caught_up: *voter == id || (is_close_to_head && !deposed && responded_recently),
                },
            )
        };
        ClusterView {
            local_member: Some(id),
            is_leader: head.term.number == leadership.term && head.term.opened,
            term: leadership.term,
            quorum_ack_age: Some(Millis(self.now - leadership.acknowledged_ms)),
            membership_changing: head.membership.is_changing(),
            is_split: false,
            voters: head.membership.voters.iter().map(voter).collect(),
            clocks: self.voter_clocks(id),
            hosts,
        }
    }

    /// Runs the safety checks for a permit request against this leader's current view.
    pub fn evaluate_permit(
        &mut self,
        id: MemberId,
        node: &NodeName,
        requested: &Permit,
    ) -> Result<(), String> {
        let view = self.view(id);
        let result = permit::check_permit(&self.member(id).state, &view, node, requested);
        if result.is_ok() {
            let age = view.quorum_ack_age.map_or(u64::MAX, |age| age.0);
            self.oracle.check_permit_quorum(age);
        }
        result.map_err(|refusal| format!("{refusal:?}"))
    }

    /// Probes the databases of hosts that have stopped sending health samples.
    fn probe_unreachable(&mut self, id: MemberId) {
        let now = self.now;
        let names: Vec<(NodeName, MemberId)> = self
            .member(id)
            .state
            .nodes
            .values()
            .map(|node| (node.name.clone(), node.member))
            .collect();
        for (name, host) in names {
            let reachable = self.links.is_connected(id, host) && self.links.is_connected(host, id);
            let serves = reachable && self.member(host).host.is_healthy(now);
            let Some(leadership) = self.member_mut(id).leader_state.as_mut() else {
                return;
            };
            let evidence = leadership.host_evidence.entry(name).or_default();
            let is_unreachable = evidence
                .newest
                .as_ref()
                .is_none_or(|(at_ms, _)| now - at_ms > HEALTH_AGE_MAX.0);
            // Probe at most once a second, and only after hosts have had time to send this leader a
            // sample.
            let is_probe_due = evidence.probed.is_none_or(|(at_ms, _)| now - at_ms > 1_000);
            if is_unreachable && is_probe_due && now - leadership.since_ms > HEALTH_AGE_MAX.0 {
                evidence.probed = Some((now, serves));
                if serves {
                    (evidence.healthy_ms, evidence.served_ms) = (Some(now), Some(now));
                    evidence.unhealthy_since_ms = None;
                }
            }
        }
    }

    /// Proposes a clock tick if one is due.
    ///
    /// Delay is measured from the due time. A tick reports how late it was proposed, and the next
    /// tick reports how long it took to commit. No delay is reported twice.
    fn tick(&mut self, id: MemberId) {
        let now = self.now;
        let has_deadline = self.member(id).state.has_pending_deadline();
        let Some(leadership) = self.member_mut(id).leader_state.as_mut() else {
            return;
        };
        if !has_deadline {
            (leadership.tick_due_ms, leadership.unreported_ms) = (Some(now + TICK_INTERVAL.0), 0);
            return;
        }
        let due_ms = *leadership.tick_due_ms.get_or_insert(now);
        if leadership.tick.is_some() || now < due_ms {
            return;
        }
        let late_ms = now - due_ms;
        let previous_ms = leadership.unreported_ms.max(late_ms);
        let proposal = self.append(
            id,
            Principal::Member { member: id },
            None,
            Command::Tick(Tick { previous_ms }),
        );
        if let Some(leadership) = self.member_mut(id).leader_state.as_mut() {
            leadership.tick_due_ms = Some(now + TICK_INTERVAL.0);
            leadership.tick = proposal.map(|proposal| PendingTick {
                proposal_id: proposal,
                due_ms,
                reported_ms: late_ms,
            });
        }
    }

    fn start_handoff(&mut self, id: MemberId, target: MemberId) {
        let now = self.now;
        self.trace
            .record(now, format_args!("member {id} hands over to {target}"));
        if let Some(leadership) = self.member_mut(id).leader_state.as_mut() {
            leadership.handoff = Some((target, now));
        }
        let transfer_at_ms = now + self.random.between(5, 300);
        self.schedule(
            transfer_at_ms,
            Event::Transfer {
                from: id,
                to: target,
            },
        );
    }

    /// Completes a leadership handoff, unless a fault prevents it.
    pub fn transfer(&mut self, from: MemberId, to: MemberId) {
        let leads = self.log.leader == Some(from)
            && self
                .member(from)
                .leader_state
                .as_ref()
                .is_some_and(|leadership| leadership.term == self.log.term);
        let fails = self.in_fault_phase() && self.random.percent(30);
        if leads && !fails && self.reachable_members(from).contains(&to) && self.elect(to) {
            self.coverage.handoffs += 1;
            self.member_mut(from).leader_state = None;
        } else if fails {
            self.coverage.handoffs_failed += 1;
        }
    }

    /// Returns true while a handoff is in progress. Proposes `RecordHandoffFailure` if it has timed out.
    fn poll_handoff(&mut self, id: MemberId) -> bool {
        let now = self.now;
        let Some(leadership) = self.member_mut(id).leader_state.as_mut() else {
            return false;
        };
        let Some((target, since_ms)) = leadership.handoff else {
            return false;
        };
        if now - since_ms < HANDOFF_TIMEOUT_MS {
            return true;
        }
        leadership.handoff = None;
        let reason = "it did not take over in time".to_owned();
        self.propose(
            id,
            Command::RecordHandoffFailure(RecordHandoffFailure {
                target: Some(target),
                reason,
            }),
        );
        false
    }

    /// Carries out a pending removal: appends the new membership, then proposes `CloseMembership`.
    fn change_membership(&mut self, id: MemberId) {
        let member = self.member(id);
        let membership = &member.state.head.membership;
        let Some(Change::Remove { node, .. }) = membership.open_change.clone() else {
            return;
        };
        let Some(removed_member) = member.state.nodes.get(&node).map(|node| node.member) else {
            return;
        };
        let Some(leadership) = &member.leader_state else {
            return;
        };
        if leadership.term != self.log.term
            || self
                .log
                .pending()
                .any(|entry| matches!(entry.payload, Payload::Membership { .. }))
        {
            return;
        }
        if membership.members.contains(&removed_member) {
            let without = |set: &std::collections::BTreeSet<MemberId>| {
                set.iter()
                    .copied()
                    .filter(|member| *member != removed_member)
                    .collect()
            };
            let payload = Payload::Membership {
                voters: without(&membership.voters),
                members: without(&membership.members),
                joint: false,
            };
            let entry = Entry {
                term: leadership.term,
                leader: id,
                appended_ms: self.now,
                payload,
                proposal_id: None,
            };
            let commit_at_ms = self.now + self.random.between(5, 60);
            self.log.append(entry, commit_at_ms);
        } else if leadership.in_flight.is_empty() {
            self.propose(id, Command::CloseMembership(CloseMembership { done: true }));
        }
    }
}

/// Returns the time between two moments as the real daemon computes it: by the boot clock within
/// one boot, or the time since boot after a reboot.
pub fn idle_ms(appended: Moment, now: Moment) -> u64 {
    if appended.boot == now.boot {
        return now.boot_ms.saturating_sub(appended.boot_ms);
    }
    now.boot_ms
}
