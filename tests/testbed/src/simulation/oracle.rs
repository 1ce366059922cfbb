//! The test oracle. It applies each entry to its own copy of the cluster state at the moment of
//! commit, and then checks the invariants. It sees more than any member can, and changes no
//! member's state.
//!
//! The world is the simulator that runs the members and hosts, and calls the oracle. The ground
//! truth is its record of what really happened on each host, which the code under test cannot see.
//!
//! `docs/internals/invariants.md` defines the numbered invariants. A slot is a node's right to be
//! down, a permit is a host's short lease for one disruptive step, and a generation numbers the
//! leader's instructions to a node. Fields that end in `run_ms` use the replicated clock for
//! deadlines.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::apply::{
    Outcome, apply, apply_first_of_term, apply_membership,
};
use aegis_updates_cluster::state_machine::commands::{AcceptPermit, Command, Grant, Purpose};
use aegis_updates_cluster::state_machine::invariants::{Violation as Found, check};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_cluster::state_machine::submission::Position;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName, PlanId};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_node::host_machine::Input;

use super::coverage::Coverage;
use super::invariants;
use super::invariants::command_history::CommandHistory;
use super::invariants::scopes;
use super::invariants::scopes::ScopeSample;
use super::trace::Trace;
use super::world::ground_truth::GroundTruth;
use super::world::log::{Entry, Payload};
use crate::rules::{at_most_once, max_unavailable, state_digest};

/// A failed invariant check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub detail: String,
}

/// One applied entry with its context, as input to the invariant checks.
pub struct Step<'a> {
    /// When the entry was committed, in true simulation time.
    pub now_ms: u64,
    pub appended_ms: u64,
    pub actor: &'a Principal,
    pub command: &'a Command,
    /// The state before the entry, if a check needs it. See `needs_previous_state`.
    pub before: Option<&'a State>,
    pub after: &'a State,
    pub result: &'a Result<Reply, Refusal>,
    /// The journal (audit log) events that the entry wrote.
    pub facts: &'a [Record],
    pub times: &'a Times,
}

impl Step<'_> {
    /// Returns the actor's token ID, or its display name if it is not a token.
    pub fn actor_id(&self) -> String {
        match self.actor {
            Principal::Token { id, .. } => id.clone(),
            other => other.to_string(),
        }
    }

    /// If the entry is an accepted grant for a forward update, returns it with the plan's previous
    /// state.
    pub fn forward_grant(&self) -> Option<(&Grant, &Plan)> {
        let (Command::Grant(grant), Ok(_)) = (self.command, self.result) else {
            return None;
        };
        let plan = self.before?.plans.get(&grant.plan)?;
        (grant.purpose == Purpose::Update && plan.rolls_back.is_none()).then_some((grant, plan))
    }
}

/// When events in the log happened in true simulation time, for checking the replicated clocks.
/// Also holds each node's rollback target, the binary that a rollback must restore.
#[derive(Debug, Default)]
pub struct Times {
    /// When each plan's `progressed_run_ms` last changed, and its new value.
    pub plan_progressed: BTreeMap<PlanId, (u64, u64)>,
    /// When each node's `since_run_ms` last changed, and its new value.
    pub node_status_since: BTreeMap<(PlanId, NodeName), (u64, u64)>,
    /// The rollback target that a node had reported when a plan accepted its drain permit.
    pub rollback_targets: BTreeMap<(PlanId, NodeName), Digest>,
    /// When the newest proposed entry was appended.
    pub appended_ms: u64,
    /// The slowest recent tick, from its append until its leader saw it committed: (duration, end
    /// time).
    pub tick: (u64, u64),
    /// The longest recently ended period without a quorum.
    pub gap_ms: u64,
    /// When the newest entry was committed.
    pub committed_ms: u64,
    /// The longest recent period without a commit while a plan was active: (duration, end time).
    pub commit_gap: (u64, u64),
    /// The latest wall time that a majority of voters' clocks had reached at any append.
    pub wall_bound_ms: u64,
}

/// How long a delay counts as recent. The state machine reacts to a quorum loss in the next
/// entries, at most a few ticks later.
const RECENT_MS: u64 = 10_000;

impl Times {
    pub const fn tick_ms(&self) -> u64 {
        self.tick.0
    }

    pub fn record_tick(&mut self, duration_ms: u64, now_ms: u64) {
        let (longest_ms, end_ms) = self.tick;
        if now_ms - end_ms > RECENT_MS || duration_ms > longest_ms {
            self.tick = (duration_ms, now_ms);
        }
    }

    fn record_commit(&mut self, now_ms: u64, plan_was_active: bool) {
        let gap_ms = now_ms - self.committed_ms;
        let (longest_ms, end_ms) = self.commit_gap;
        let is_stale = now_ms - end_ms > RECENT_MS;
        if plan_was_active && (is_stale || gap_ms > longest_ms) {
            self.commit_gap = (gap_ms, now_ms);
        }
        self.committed_ms = now_ms;
    }
}

/// The reference cluster state, and the history that the invariant checks need.
pub struct Oracle {
    pub state: State,
    pub times: Times,
    /// The first state digest that any member reported at each log index.
    digests: BTreeMap<usize, Digest>,
    /// The newest generation seen for each node.
    generations: BTreeMap<NodeName, Generation>,
    violation: Option<Violation>,
    /// The members that were removed since the world last asked.
    removed: Vec<MemberId>,
    /// A member whose slot an operator released since the world last asked.
    slot_released: Option<MemberId>,
    /// The last plan that finished since the world last asked.
    plan_ended: Option<PlanId>,
    pub journal: Vec<Record>,
    /// Nodes that an earlier plan had left out of service when the newest plan started.
    pub left_out: BTreeSet<NodeName>,
    /// What operators requested, tracked from accepted commands independently of the state.
    pub history: CommandHistory,
    /// The last sample of each of the two tracked scopes.
    scope_statuses: [Option<(BTreeSet<NodeName>, ScopeSample)>; 2],
}

impl Oracle {
    pub fn new() -> Self {
        Self {
            state: State::default(),
            times: Times::default(),
            digests: BTreeMap::new(),
            generations: BTreeMap::new(),
            violation: None,
            removed: Vec::new(),
            slot_released: None,
            plan_ended: None,
            journal: Vec::new(),
            left_out: BTreeSet::new(),
            history: CommandHistory::default(),
            scope_statuses: [None, None],
        }
    }

    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    pub fn has_violation(&self) -> bool {
        self.violation.is_some()
    }

    /// Records a violation. Only the first is retained, because later ones usually follow from it.
    pub fn record_violation(&mut self, invariant: &'static str, detail: String) {
        self.violation
            .get_or_insert(Violation { invariant, detail });
    }

    /// Applies one entry and checks the invariants. If a host's report or permit request was
    /// rejected, returns the input that notifies the host.
    pub fn apply_entry(
        &mut self,
        now_ms: u64,
        position: Position,
        entry: &Entry,
        coverage: &mut Coverage,
        trace: &mut Trace,
    ) -> Option<(MemberId, Input)> {
        // Only submitted commands are checked. Raft's own entries are just applied.
        let submission = match &entry.payload {
            Payload::Blank => {
                apply_first_of_term(&mut self.state, position);
                return None;
            }
            Payload::Membership {
                voters,
                members,
                joint,
            } => {
                apply_membership(&mut self.state, position, voters, members, *joint);
                return None;
            }
            Payload::Submission(submission) => submission,
        };
        // Apply the command, and record it for timing, coverage and the trace.
        let command = &submission.command;
        let needs_before =
            needs_previous_state(command) || member_id_of(&submission.actor).is_none();
        let before = needs_before.then(|| self.state.clone());
        self.times
            .record_commit(now_ms, self.state.active_plan().is_some());
        let Outcome { result, facts } = apply(&mut self.state, position, submission);
        self.record_plan_start(&facts);
        update_times(&mut self.times, &self.state, now_ms);
        coverage.record_entry(command, &result, &facts);
        trace_entry(trace, now_ms, position, command, &result, &facts);
        // Check the invariants.
        let step = Step {
            now_ms,
            appended_ms: entry.appended_ms,
            actor: &submission.actor,
            command,
            before: before.as_ref(),
            after: &self.state,
            result: &result,
            facts: &facts,
            times: &self.times,
        };
        let holds_before = self.history.holds.clone();
        let first_failure = invariants::check(&step, &mut self.history)
            .or_else(|| check_state_machine(&self.state, &result, self.left_out.len()));
        coverage.record_exceptions(&step, &holds_before, &self.history.holds);
        self.times.appended_ms = entry.appended_ms;
        if matches!(command, Command::Tick(_)) {
            self.times.record_tick(now_ms - entry.appended_ms, now_ms);
        }
        if let Some((invariant, detail)) = first_failure {
            let message = format!("entry {} {}: {detail}", position.index, command.name());
            self.record_violation(invariant, message);
        }
        // I8: a node's generation never decreases.
        let nodes = self.state.nodes.iter();
        let nodes = nodes.map(|(name, node)| (name, node.generation));
        if let Err(detail) = at_most_once::check_generations_increase(&mut self.generations, nodes)
        {
            self.record_violation("I8", detail);
        }
        if !(matches!(command, Command::Tick(_)) && facts.is_empty()) {
            self.check_scope_statuses(coverage);
        }
        self.record_endings(&facts, before.as_ref());
        self.journal.extend(facts);
        rejection_input(member_id_of(&submission.actor), command, &result)
    }

    /// Checks and counts the status transitions of two scopes: the whole cluster and its first
    /// half.
    fn check_scope_statuses(&mut self, coverage: &mut Coverage) {
        let names = self.state.nodes.keys();
        let (all, half) = (names.clone(), names.take(self.state.nodes.len() / 2));
        let scopes: [BTreeSet<NodeName>; 2] = [all.cloned().collect(), half.cloned().collect()];
        for (index, nodes) in scopes.into_iter().enumerate() {
            let current = ScopeSample::capture(&self.state, &nodes);
            let before = self.scope_statuses[index].replace((nodes.clone(), current));
            // If the set of nodes changed, this is a different scope and not a transition.
            let Some((_, before)) = before.filter(|(previous_nodes, previous_sample)| {
                *previous_nodes == nodes && *previous_sample != current
            }) else {
                continue;
            };
            match (
                scopes::transition(&before, &current),
                scopes::check_product(&before, &current),
            ) {
                (Ok(edge), Ok(edges)) => {
                    for edge in edge.into_iter().chain(edges) {
                        *coverage.scope_edges.entry(edge).or_default() += 1;
                    }
                }
                (Err(detail), _) | (_, Err(detail)) => self.record_violation("scope", detail),
            }
        }
    }

    /// If a plan has just started, records the nodes that still hold a slot from an earlier plan.
    fn record_plan_start(&mut self, facts: &[Record]) {
        let is_plan_start = |record: &Record| matches!(&record.fact, Fact::PlanStatus { from, .. } if from == "Pending");
        if facts.iter().any(is_plan_start) {
            let slot_holders = self.state.nodes.values().filter(|node| node.slot.is_some());
            self.left_out = slot_holders.map(|node| node.name.clone()).collect();
        }
    }

    /// Records removed nodes, slots released by an operator and finished plans, for the world to
    /// collect.
    fn record_endings(&mut self, facts: &[Record], before: Option<&State>) {
        for record in facts {
            match &record.fact {
                Fact::NodeRemoved { node } => {
                    let removed_member = before
                        .and_then(|state| state.nodes.get(node))
                        .map(|node| node.member);
                    self.removed.extend(removed_member);
                }
                Fact::SlotFreed { node, how } if how.contains("operator") => {
                    self.slot_released = self.state.nodes.get(node).map(|node| node.member);
                }
                Fact::PlanStatus { plan, to, .. }
                    if ["Completed", "Failed", "RolledBack", "Cancelled"]
                        .contains(&to.as_str()) =>
                {
                    self.plan_ended = Some(*plan);
                }
                _ => {}
            }
        }
    }

    pub fn take_removed_members(&mut self) -> Vec<MemberId> {
        std::mem::take(&mut self.removed)
    }

    pub fn take_slot_released(&mut self) -> Option<MemberId> {
        self.slot_released.take()
    }

    /// Returns the last plan that finished, and clears it so that it is reported only once.
    pub fn plan_ended(&mut self) -> Option<PlanId> {
        std::mem::take(&mut self.plan_ended)
    }

    /// Checks I14: all members have the same state digest at the same index.
    pub fn check_digest(&mut self, member: MemberId, index: usize, digest: Result<Digest, String>) {
        match digest {
            Err(error) => {
                self.record_violation("I14", format!("member {member} at {index}: {error}"))
            }
            Ok(digest) => {
                let known = *self.digests.entry(index).or_insert(digest);
                if let Err(detail) = state_digest::check_digests_match(member, index, known, digest)
                {
                    self.record_violation("I14", detail);
                }
            }
        }
    }

    /// Checks I2: plans never had more than `configured` serving nodes down at once. An operator's
    /// repair has its own limit, and so has its rollback. That limit comes from the operator's command,
    /// so that the product cannot raise it.
    pub fn check_disruption_budget(&mut self, truth: &mut GroundTruth, configured: u32) {
        let down = std::mem::take(&mut truth.peak_down);
        let requested = |plan: &Plan| plan.rolls_back.unwrap_or(plan.id);
        let plans = self.state.active_plans().map(requested);
        let strategies = plans.filter_map(|id| self.history.strategies.get(&id));
        let repairs = strategies.filter(|it| it.is_repair(self.state.nodes.len()));
        let limits = repairs.map(|it| it.max_unavailable);
        let allowed = limits.fold(configured, u32::max);
        if let Err(detail) = max_unavailable::check_down_count(&down, allowed as usize) {
            self.record_violation("I2", detail);
        }
    }

    /// Checks I22: no permit is accepted without a quorum. `quorum_age_ms` is how long ago a quorum
    /// last acknowledged the leader.
    pub fn check_permit_quorum(&mut self, quorum_age_ms: u64) {
        if let Err(detail) = invariants::outage_tolerance::check_quorum_ack_age(quorum_age_ms) {
            self.record_violation("I22", detail);
        }
    }

    /// Collects the violations that the ground truth has recorded.
    pub fn collect_violations(&mut self, truth: &mut GroundTruth) {
        for (invariant, detail) in truth.violations.drain(..) {
            self.record_violation(invariant, detail);
        }
    }
}

/// Reports internal errors, such as an impossible transition, and failures of the state machine's
/// own consistency check.
///
/// `left_out` nodes were out of service before the plan started. They may exceed its budget,
/// because the plan may be meant to repair them.
fn check_state_machine(
    state: &State,
    result: &Result<Reply, Refusal>,
    left_out: usize,
) -> Option<(&'static str, String)> {
    if let Err(Refusal::Internal { detail }) = result {
        return Some(("internal", detail.clone()));
    }
    let is_inherited = |violation: &Found| matches!(violation, Found::OverBudget { held, .. } if *held <= left_out);
    let first = check(state)
        .into_iter()
        .find(|violation| !is_inherited(violation))?;
    Some(("check", first.to_string()))
}

/// Updates the timings and rollback targets in `times` after an entry.
fn update_times(times: &mut Times, state: &State, now_ms: u64) {
    for plan in state.plans.values().filter(|plan| !plan.status.is_final()) {
        let progressed = times
            .plan_progressed
            .entry(plan.id)
            .or_insert((now_ms, plan.progressed_run_ms));
        if progressed.1 != plan.progressed_run_ms {
            *progressed = (now_ms, plan.progressed_run_ms);
        }
        for (name, node) in &plan.nodes {
            let since = times
                .node_status_since
                .entry((plan.id, name.clone()))
                .or_insert((now_ms, node.since_run_ms));
            if since.1 != node.since_run_ms {
                *since = (now_ms, node.since_run_ms);
            }
            if let Some(target) = node.rollback_target.as_ref().filter(|_| node.permitted) {
                let targets = &mut times.rollback_targets;
                let key = (plan.id, name.clone());
                targets.entry(key).or_insert(target.digest);
            }
        }
    }
}

/// Returns the actor's member ID, or `None` if the actor is not a cluster member.
fn member_id_of(actor: &Principal) -> Option<MemberId> {
    match actor {
        Principal::Member { member } => Some(*member),
        _ => None,
    }
}

/// Converts a rejection into the input that the proposing host receives, if any.
fn rejection_input(
    actor: Option<MemberId>,
    command: &Command,
    result: &Result<Reply, Refusal>,
) -> Option<(MemberId, Input)> {
    let refusal = result.as_ref().err()?;
    let input = match command {
        // A foreign report came from another sender, so this host knows nothing of it. A report
        // that arrives before the term is open is resent, as in the real member.
        _ if matches!(refusal, Refusal::ForeignReport { .. }) => return None,
        Command::Observe(_) if *refusal == Refusal::TermNotOpen => return None,
        Command::Observe(observation) => Input::ReportRefused {
            sequence: observation.sequence,
        },
        Command::AcceptPermit(AcceptPermit { permit, .. }) => Input::PermitRefused {
            permit: permit.clone(),
            reason: refusal.code().to_owned(),
        },
        _ => return None,
    };
    Some((actor?, input))
}

/// Writes the entry as `index@term/leader command` to the trace, followed by its journal facts.
/// Skips ticks that wrote no facts.
fn trace_entry(
    trace: &mut Trace,
    now_ms: u64,
    position: Position,
    command: &Command,
    result: &Result<Reply, Refusal>,
    facts: &[Record],
) {
    if matches!(command, Command::Tick(_)) && facts.is_empty() {
        return;
    }
    let Position {
        index,
        term,
        leader,
    } = position;
    match result {
        Ok(_) => trace.record(
            now_ms,
            format_args!("{index}@{term}/{leader} {}", command.name()),
        ),
        Err(refusal) => trace.record(
            now_ms,
            format_args!(
                "{index}@{term}/{leader} {} REFUSED {refusal:?}",
                command.name()
            ),
        ),
    }
    for record in facts {
        match &record.fact {
            Fact::Granted {
                plan,
                node,
                generation,
                goal,
                first,
                ..
            } => trace.record(
                now_ms,
                format_args!("    granted {node} {goal} {generation} of {plan} first={first}"),
            ),
            other => trace.record(now_ms, format_args!("    {other:?}")),
        }
    }
}

/// Returns whether checking this member command needs the previous state. Commands from other
/// actors always do.
const fn needs_previous_state(command: &Command) -> bool {
    matches!(
        command,
        Command::Grant(_)
            | Command::AcceptPermit(_)
            | Command::RevertNode(_)
            | Command::FailNode(_)
            | Command::CloseMembership(_)
    )
}
