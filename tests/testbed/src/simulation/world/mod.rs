//! `World` is one run of the deterministic simulation: members on a model Raft log, hosts, clocks
//! and an event queue in virtual time. A random seed determines the whole run.
//!
//! The code under test is real: `apply` (the state machine), `decide` and `check_permit` (the
//! leader's decisions) and `advance` (a host's next step). This module models everything around it.
//! `log` and `consensus` replace Raft, `leader` and `agent` replace the daemon's loops, and `host`,
//! `database` and `effects` replace the machine. Other modules act as operators and clients.
//!
//! A run starts with a fault phase, in which faults and operator commands occur at random. After it
//! the cluster must settle within `SETTLE_TIMEOUT_MS` (invariant I11): no plan is running and no
//! healthy node is drained. `Oracle` checks the invariants after each committed entry, and
//! `GroundTruth` checks them on what really happens on the hosts. `docs/internals/invariants.md`
//! lists them by number.

pub mod agent;
pub mod host;
pub mod keys;
pub mod links;
pub mod log;
pub mod member;
mod membership;
pub mod primary;
pub mod quorum;
pub mod settings;
pub mod statements;

mod approvers;
mod background_actors;
mod bootstrap;
mod caches;
mod clients;
mod clocks;
mod colleagues;
mod consensus;
mod data_checks;
mod database;
mod effects;
mod fence;
pub mod ground_truth;
mod health_evidence;
mod hooks;
mod intruder;
mod leader;
mod operator;
mod recovery;
mod replication;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::submission::Position;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, PlanId};
use aegis_updates_node::host_machine::{EffectOutput, Failure, Input};
use agent::Message;
use links::Links;
use log::{Entry, Log};
use member::{Daemon, Member};

use self::ground_truth::GroundTruth;
use super::config::WorldConfig;
use super::coverage::Coverage;
use super::invariants::{convergence, final_status};
use super::oracle::Oracle;
use super::random::Random;
use super::trace::Trace;

/// Something that happens at a scheduled virtual time. See `World::handle`.
pub enum Event {
    /// One consensus step: a commit or an election.
    Raft,
    DaemonStep(MemberId),
    /// A host sends its periodic health sample to the leader.
    Sample(MemberId),
    HealthProbe(MemberId),
    /// An effect makes its change. `incarnation` identifies the start of the daemon that began it.
    ApplyEffect {
        member: MemberId,
        effect_id: u64,
        incarnation: u64,
    },
    FinishEffect {
        member: MemberId,
        effect_id: u64,
        incarnation: u64,
        cancelled: bool,
    },
    Message {
        from: MemberId,
        to: MemberId,
        message: Box<Message>,
    },
    Response {
        to: MemberId,
        input: Box<Input>,
    },
    /// A leader appends a decision that was delayed.
    Append {
        member: MemberId,
        term: u64,
        command: Box<Command>,
    },
    /// A leadership transfer completes or fails.
    Transfer {
        from: MemberId,
        to: MemberId,
    },
    DatabaseExits {
        member: MemberId,
        run: u64,
    },
    SupervisorRestart {
        member: MemberId,
    },
    StartDaemon(MemberId),
    /// A frozen daemon resumes.
    Thaw(MemberId),
    PowerCut(MemberId),
    PowerOn(MemberId),
    /// All network links are restored.
    Heal,
    Fault,
    FaultsEnd,
    Operator,
    /// The optional actors that work alongside the operator take a step.
    Colleagues,
    RollBack(PlanId),
    DegradeDatabase(MemberId),
}

/// A queued event. Events with the same time run in the order in which they were scheduled.
struct Scheduled {
    at_ms: u64,
    number: u64,
    event: Event,
}

/// The complete state of one simulated run.
pub struct World {
    /// Virtual time in milliseconds.
    pub now: u64,
    pub random: Random,
    /// A separate random stream for optional actors and hooks, so that their draws do not affect
    /// the rest of a seed.
    pub actor_random: Random,
    pub config: WorldConfig,
    pub log: Log,
    pub links: Links,
    pub members: Vec<Member>,
    pub truth: GroundTruth,
    pub oracle: Oracle,
    /// Unused unless the database has a quorum of its own.
    pub quorum: quorum::QuorumState,
    /// Set if the database is a primary with replicas.
    pub replicas: Option<primary::ReplicaSet>,
    pub coverage: Coverage,
    pub trace: Trace,
    /// What the leader was waiting for at its last step.
    pub waits: Vec<Wait>,
    /// Commits are slow until this time.
    pub slow_commits_until_ms: u64,
    pub slow_disk_until_ms: u64,
    /// The server that hosts the releases is unreachable until this time.
    pub origin_down_until_ms: u64,
    /// Results of effects that have been applied but not yet reported, by member, effect ID and
    /// daemon incarnation.
    pub results: BTreeMap<(MemberId, u64, u64), Result<EffectOutput, Failure>>,
    /// The revision and precondition digest from each plan's preview, to be used when it is
    /// executed.
    previewed: BTreeMap<PlanId, (u64, Digest)>,
    queue: BinaryHeap<Reverse<Scheduled>>,
    /// The number of events scheduled so far.
    scheduled_count: u64,
}

/// How long the cluster may take to settle after the fault phase. It covers staging, updating and
/// rolling back every node within its deadlines, plus the strategy's two plan deadlines.
pub const SETTLE_TIMEOUT_MS: u64 = 700_000;
/// The cluster counts as settled after staying so for this long.
const SETTLED_FOR_MS: u64 = 5_000;

impl World {
    pub fn new(seed: u64, config: WorldConfig, keep_trace: bool) -> Self {
        let oracle = Oracle::new();
        Self {
            now: 0,
            random: Random::new(seed),
            actor_random: Random::new(!seed),
            config,
            log: Log::new(),
            links: Links::default(),
            members: Vec::new(),
            truth: GroundTruth::default(),
            oracle,
            quorum: quorum::QuorumState::default(),
            replicas: None,
            coverage: Coverage::default(),
            trace: Trace::new(keep_trace),
            waits: Vec::new(),
            slow_commits_until_ms: 0,
            slow_disk_until_ms: 0,
            origin_down_until_ms: 0,
            results: BTreeMap::new(),
            previewed: BTreeMap::new(),
            queue: BinaryHeap::new(),
            scheduled_count: 0,
        }
    }

    pub fn schedule(&mut self, at_ms: u64, event: Event) {
        self.scheduled_count += 1;
        let number = self.scheduled_count;
        self.queue.push(Reverse(Scheduled {
            at_ms,
            number,
            event,
        }));
    }

    /// Runs until the cluster settles after the fault phase, the timeout expires or an invariant is
    /// violated.
    pub fn run(&mut self) {
        self.run_until_settled(self.config.faults_end_ms + SETTLE_TIMEOUT_MS);
    }

    /// Like `run`, but counts the timeout from now. Use it after submitting a command.
    pub fn settle(&mut self) {
        self.run_until_settled(self.now + SETTLE_TIMEOUT_MS);
    }

    fn run_until_settled(&mut self, deadline_ms: u64) {
        let mut settled_since = None;
        while let Some(Reverse(next)) = self.queue.pop() {
            self.now = next.at_ms.max(self.now);
            self.coverage.events += 1;
            self.handle(next.event);
            self.oracle.collect_violations(&mut self.truth);
            if self.oracle.has_violation() {
                return;
            }
            if self.now > deadline_ms {
                break;
            }
            // To save time, test for convergence only after every 16th event.
            if self.now > self.config.faults_end_ms && self.coverage.events.is_multiple_of(16) {
                if convergence::describe_unconverged(self).is_none() {
                    let since = *settled_since.get_or_insert(self.now);
                    if self.now - since >= SETTLED_FOR_MS {
                        break;
                    }
                } else {
                    settled_since = None;
                }
            }
        }
        if let Some(problem) = convergence::describe_unconverged(self) {
            self.oracle.record_violation("I11", problem);
        }
    }

    /// Runs until the condition holds. Returns false on a timeout or an invariant violation.
    pub fn run_until(&mut self, within_ms: u64, condition: impl Fn(&Self) -> bool) -> bool {
        let limit = self.now + within_ms;
        while !condition(self) {
            let Some(Reverse(next)) = self.queue.pop() else {
                return false;
            };
            self.now = next.at_ms.max(self.now);
            self.handle(next.event);
            self.oracle.collect_violations(&mut self.truth);
            if self.oracle.has_violation() || self.now > limit {
                return false;
            }
        }
        true
    }

    fn handle(&mut self, event: Event) {
        if let Some(later) = self.deferred_until(&event) {
            return self.schedule(later, event);
        }
        match event {
            Event::Raft => {
                self.step_raft();
                self.step_quorum();
                self.step_replicas();
                self.truth.sample_hosts(&self.members, self.now);
                self.step_clients();
                self.step_data_clients();
                let strategy = self.config.strategy.clone().normalized();
                if self.truth.peak_down.len() > strategy.max_unavailable as usize {
                    self.coverage.record_wide_rollback(&self.oracle.state);
                }
                self.oracle
                    .check_disruption_budget(&mut self.truth, strategy.max_unavailable);
                let gap_ms = self.random.between(20, 60);
                self.schedule(self.now + gap_ms, Event::Raft);
            }
            Event::DaemonStep(id) => {
                self.step_agent(id);
                if self.is_awake(id) {
                    self.step_leader(id);
                }
                let gap = self.step_interval_ms(id);
                self.schedule(self.now + gap, Event::DaemonStep(id));
            }
            Event::Sample(id) => {
                self.poll_readiness(id);
                self.send_input(id, Input::Tick);
                self.send_sample(id);
                self.schedule(self.now + 1_000, Event::Sample(id));
            }
            Event::HealthProbe(id) => self.probe(id),
            Event::ApplyEffect {
                member,
                effect_id,
                incarnation,
            } => self.apply_effect(member, effect_id, incarnation),
            Event::FinishEffect {
                member,
                effect_id,
                incarnation,
                cancelled,
            } => self.finish_effect(member, effect_id, incarnation, cancelled),
            Event::Message { from, to, message } => self.receive_message(from, to, *message),
            Event::Response { to, input } => self.send_input(to, *input),
            Event::Append {
                member,
                term,
                command,
            } => self.append_late(member, term, *command),
            Event::Transfer { from, to } => self.transfer(from, to),
            Event::DatabaseExits { member, run } => self.handle_database_exit(member, run),
            Event::SupervisorRestart { member } => self.supervise_database(member),
            Event::StartDaemon(id) => {
                if matches!(self.member(id).daemon, Daemon::Down { .. })
                    && self.member(id).has_power()
                {
                    self.start_daemon(id);
                }
            }
            Event::Thaw(id) => self.thaw(id),
            Event::PowerCut(id) => self.power_off(id, self.now + 2_000),
            Event::PowerOn(id) => self.power_on(id),
            Event::Heal => self.links.heal(),
            Event::Fault => self.inject_random_fault(),
            Event::FaultsEnd => self.end_faults(),
            Event::Operator => self.step_operator(),
            Event::Colleagues => self.step_colleagues(),
            Event::RollBack(plan) => self.roll_back(plan),
            Event::DegradeDatabase(id) => self.degrade_database(id),
        }
    }

    /// If the event belongs to a frozen daemon, returns the time after the thaw at which to run it.
    fn deferred_until(&self, event: &Event) -> Option<u64> {
        let (Event::DaemonStep(id)
        | Event::HealthProbe(id)
        | Event::Append { member: id, .. }
        | Event::Response { to: id, .. }
        | Event::ApplyEffect { member: id, .. }
        | Event::FinishEffect { member: id, .. }
        | Event::Message { to: id, .. }) = event
        else {
            return None;
        };
        match self.member(*id).daemon {
            Daemon::Frozen { until_ms } if until_ms > self.now => Some(until_ms + 1),
            _ => None,
        }
    }

    /// Passes a committed entry to the oracle and acts on what it found. A node that was removed or
    /// declared lost stops counting as down, a finished plan is checked, and a rejection is sent to
    /// the host.
    fn notify_oracle(&mut self, position: Position, entry: &Entry) {
        self.coverage.entries += 1;
        let rejection = self.oracle.apply_entry(
            self.now,
            position,
            entry,
            &mut self.coverage,
            &mut self.trace,
        );
        for member in self.oracle.take_removed_members() {
            self.members[(member.0 - 1) as usize].removed = true;
            self.truth.stop_counting_as_down(member);
        }
        if let Some(released_member) = self.oracle.take_slot_released() {
            self.truth.stop_counting_as_down(released_member);
        }
        if let Some(plan) = self.oracle.plan_ended() {
            final_status::check_hosts(self, plan);
            self.check_rollback_deadline(plan);
        }
        if let (Some((to, input)), Some(leader)) = (rejection, self.log.leader) {
            self.respond(leader, to, input);
        }
    }

    /// Checks I11: a rollback must not run into its deadline long after the faults ended, unless
    /// something still blocks it.
    fn check_rollback_deadline(&mut self, plan: PlanId) {
        let long_after_faults =
            self.now > self.config.faults_end_ms + self.config.strategy.rollback_deadline.0;
        let all_powered = self
            .members
            .iter()
            .all(|member| member.removed || member.has_power());
        let state = &self.oracle.state;
        let ended_plan = state.plans.get(&plan);
        let detail = ended_plan.and_then(|plan| plan.detail.clone());
        // A skipped node that is down is the operator's to repair, and the other nodes wait for it.
        let waits_for_skipped_node =
            ended_plan.is_some_and(|plan| convergence::has_unavailable_skipped_node(state, plan));
        // The previous release may be bad too. Then no node can safely be taken down.
        let all_stable = self.members.iter().all(|member| {
            let process = member.host.model.running.as_ref();
            member.removed || process.is_some_and(|process| process.is_stable())
        });
        let detail = detail.unwrap_or_default();
        if let Err(detail) = convergence::check_rollback_deadline(
            &detail,
            long_after_faults && all_powered && all_stable && !waits_for_skipped_node,
        ) {
            self.oracle.record_violation("I11", detail);
        }
    }

    /// Reloads a member's state from its serialized rows, as a restarted daemon does, and checks
    /// that it is unchanged (I14).
    pub fn reload_state(&mut self, id: MemberId) {
        let member_index = self.index_of(id);
        let before = &self.members[member_index].state;
        let restored =
            persistence::all_rows(before).and_then(|rows| persistence::restore(rows.into_iter()));
        match restored {
            Ok(state) if state == *before => self.members[member_index].state = state,
            Ok(_) => self.oracle.record_violation(
                "I14",
                format!("member {id}: the reloaded state differs from the original"),
            ),
            Err(error) => self
                .oracle
                .record_violation("I14", format!("member {id}: {error}")),
        }
    }

    /// Occasionally crashes the daemon between two actions during the fault phase. Returns true if
    /// it did.
    fn maybe_crash(&mut self, id: MemberId) -> bool {
        let crashes = self.in_fault_phase()
            && self.config.fault_rate > 0
            // The probability is 1 in 800 at the normal fault rate of 100.
            && self.random.next() % 4_000 < self.config.fault_rate / 20;
        if crashes {
            self.coverage.crashes_between_actions += 1;
            let (now, downtime_ms) = (self.now, self.random.between(100, 5_000));
            self.trace.record(
                now,
                format_args!("FAULT crash between actions (member {id})"),
            );
            self.crash_daemon(id, now + downtime_ms);
        }
        crashes
    }

    /// Returns whether random faults are enabled and the fault phase has not ended.
    pub fn in_fault_phase(&self) -> bool {
        self.now < self.config.faults_end_ms && self.config.fault_rate > 0
    }

    pub fn index_of(&self, id: MemberId) -> usize {
        (id.0 - 1) as usize
    }

    pub fn member(&self, id: MemberId) -> &Member {
        &self.members[self.index_of(id)]
    }

    pub fn member_mut(&mut self, id: MemberId) -> &mut Member {
        let member_index = self.index_of(id);
        &mut self.members[member_index]
    }

    pub fn is_awake(&self, id: MemberId) -> bool {
        self.member(id).is_awake()
    }

    /// Returns the members that have not been removed from the cluster.
    pub fn member_ids(&self) -> Vec<MemberId> {
        self.members
            .iter()
            .filter(|member| !member.removed)
            .map(|member| member.id)
            .collect()
    }
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at_ms, self.number).cmp(&(other.at_ms, other.number))
    }
}
