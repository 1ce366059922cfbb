//! Runs the agent, the part of a daemon that manages the local database, on each host of the
//! simulated cluster (`World`). It passes inputs to the product's state machine (`advance`) and
//! performs the actions that it returns. Also models the messages between hosts and the leader.
//!
//! The ledger is the agent's durable record of its progress. An intent is the leader's instruction
//! to a node, numbered by a generation. A permit is a short lease from the leader to drain, restart
//! or start. Effects are modelled in `effects`. They run under the executor's lock, so only one
//! runs at a time. `World::truth` records what really happened, for the invariant checks.

use aegis_updates_cluster::state_machine::commands::{AcceptPermit, Command};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use aegis_updates_model::base::now::Now;
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::observation::{Database, Observation};
use aegis_updates_model::fleet::spread::Spread;
use aegis_updates_model::fleet::view::{Remarks, Sample};
use aegis_updates_model::plans::spec::DrainExpiry;
use aegis_updates_model::plans::statement_watch::Watch;
use aegis_updates_node::host_machine::{
    Action, AppliedState, Effect, HealthProbe, Host as Machine, Input, Ledger, ManagerStatus,
    advance,
};

use super::caches::{Arrival, Barrier};
use super::member::Daemon;
use super::{Event, World};

/// The state of one host's agent.
pub struct Agent {
    /// The ledger as last persisted. It survives a crash.
    pub disk: Ledger,
    /// The in-memory state machine. `None` while the daemon is down or waits for the executor's
    /// lock.
    pub machine: Option<Machine>,
    pub running: Option<RunningEffect>,
    /// Increases with each start of the daemon.
    pub incarnation: u64,
    /// When this host last had proof that the cluster can commit, in true simulation time.
    pub contact_ms: u64,
    /// Sequence number of the newest traced report. Resent reports are not traced.
    pub traced_sequence: u64,
}

/// The effect in progress. After a daemon crash it may continue as an orphaned child process that
/// holds the executor's lock.
#[derive(Debug, Clone)]
pub struct RunningEffect {
    pub id: u64,
    pub effect: Effect,
    /// The binary that was running when the effect started.
    pub process: Option<Digest>,
    pub incarnation: u64,
    pub effect_done: bool,
    pub orphan: bool,
}

/// A message from a host to the leader.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "most messages are samples")]
pub enum Message {
    Report(Observation),
    /// A permit request. The `Arrival` is set while the leader delays the request until other
    /// members have applied a cache invalidation (the cache barrier, see `caches`).
    Permit(NodeName, Permit, Option<Arrival>),
    /// A health sample, with the sender's wall clock and applied index.
    Sample(Sample, u64, u64),
}

impl Agent {
    pub fn new(node: NodeName) -> Self {
        Self {
            disk: Ledger::new(node),
            machine: None,
            running: None,
            incarnation: 0,
            contact_ms: 0,
            traced_sequence: 0,
        }
    }
}

/// Returns whether the agent already has this node's current state. This runs after every entry, so
/// it avoids building an `AppliedState`.
fn is_unchanged(known: &AppliedState, node: &Node, is_plan_active: bool) -> bool {
    known.sequence == node.sequence
        && known.generation == node.generation
        && known.is_plan_active == is_plan_active
        && known.open_permits == node.open_permits
        && known.result == node.result
        && known.losses == node.losses
        && known.intent == node.intent
}

impl World {
    /// Starts a daemon. Its agent starts once it holds the executor's lock.
    pub fn start_daemon(&mut self, id: MemberId) {
        let now = self.now;
        let member = self.member_mut(id);
        member.daemon = Daemon::Up;
        member.leader_state = None;
        (member.applied_ms, member.stamped_ms) = (now, now);
        member.agent.incarnation += 1;
        member.agent.contact_ms = now;
        member.agent.machine = None;
        self.reload_state(id);
        self.take_lock(id);
    }

    /// Starts the agent and sends it `Restarted`, unless an effect from before the restart is still
    /// running.
    pub fn take_lock(&mut self, id: MemberId) {
        let member = self.member_mut(id);
        if !member.is_awake() || member.agent.running.is_some() || member.agent.machine.is_some() {
            return;
        }
        member.agent.machine = Some(Machine::new(member.agent.disk.clone()));
        member.host.model.restart_daemon();
        self.send_input(id, Input::Restarted);
        self.step_agent(id);
    }

    /// Sends the agent its periodic inputs: leader contact, applied state and a health probe.
    pub fn step_agent(&mut self, id: MemberId) {
        if !self.member(id).is_awake() {
            return;
        }
        self.take_lock(id);
        let member = self.member(id);
        let contact = member.agent.contact_ms.max(member.booted_ms);
        let at_ms = member.boot_ms(contact);
        self.send_input(id, Input::Contact { at_ms });
        self.send_applied_state(id);
        self.probe(id);
        self.read_statements(id);
    }

    /// Returns the delay until this daemon's next step. It is shorter on a leader and while work is
    /// in progress.
    pub fn step_interval_ms(&mut self, id: MemberId) -> u64 {
        let member = self.member(id);
        let is_busy = member.agent.machine.as_ref().is_some_and(|machine| {
            let ledger = &machine.ledger;
            ledger.in_flight.is_some()
                || ledger.work.as_ref().is_some_and(|work| !work.is_answered())
        });
        if is_busy || member.leader_state.is_some() {
            self.random.between(100, 250)
        } else {
            self.random.between(250, 600)
        }
    }

    /// Sends the agent its node's record from this member's applied state, if it may have changed.
    pub fn send_applied_state(&mut self, id: MemberId) {
        let member = self.member(id);
        let (Some(node), Some(machine)) = (member.state.node_of_member(id), &member.agent.machine)
        else {
            return;
        };
        let plan = node
            .intent
            .as_ref()
            .and_then(|intent| member.state.plans.get(&intent.plan));
        let is_plan_active = plan.is_some_and(|plan| plan.status.is_active());
        let spread = plan
            .filter(|_| node.is_past_commit_point())
            .map(|plan| Spread::around(&node.name, plan, member.state.nodes.values()));
        let known = machine
            .memory
            .applied
            .as_ref()
            .filter(|it| it.statements == Watch::of(plan))
            .filter(|it| it.spread == spread.unwrap_or_default());
        // Always resend for a hard fork, which depends on other nodes, and for a timed drain, which
        // depends on the time.
        let is_self_contained =
            plan.is_none_or(|plan| !plan.strategy.hard_fork && plan.drain_expiry.is_none());
        let contact = member.agent.contact_ms.max(member.booted_ms);
        // A timed drain expires by the replicated run time, or by the local wall clock if the host
        // is cut off.
        let is_drain_expired = |until: DrainExpiry| {
            if self.now.saturating_sub(contact) < ISOLATED_AFTER.0 {
                until.run_ms <= member.state.run_ms()
            } else {
                until.wall_ms <= member.wall_ms(self.now)
            }
        };
        let until = plan.and_then(|plan| plan.drain_expiry);
        let is_drain_expired = until.is_some_and(is_drain_expired);
        if !(is_self_contained
            && known.is_some_and(|known| is_unchanged(known, node, is_plan_active)))
        {
            self.send_input(
                id,
                Input::AppliedState(AppliedState::for_node(
                    node,
                    plan,
                    is_drain_expired,
                    member.state.nodes.values(),
                )),
            );
        }
    }

    /// Probes the database and sends the result to the agent.
    pub fn probe(&mut self, id: MemberId) {
        let now = self.now;
        let database = self.database(id);
        let changed_settings = self.probe_settings(id, database.healthy);
        let member = self.member(id);
        // As under PM2, only a probe that finds no process has to query the manager.
        let inspected_ms = match member.host.model.running {
            Some(_) => 0,
            None => member.host.manager_delay_ms,
        };
        let health_probe = HealthProbe {
            at_ms: member.boot_ms(now).saturating_sub(inspected_ms),
            inspected_ms,
            waited_ms: 0,
            reports_healthy: member.host.is_healthy(now),
            has_response: self.has_response(id),
            is_access_refused: member.host.refuses_probes(),
            process_error: None,
            database,
            process: member.host.model.identity(),
            detail: None,
            serves_alone: self.config.serves_alone && !self.config.replicates,
            replication: self.replication(id),
            manager: ManagerStatus {
                restarts: member.host.manager_restarts,
                changed_settings,
                ..ManagerStatus::default()
            },
        };
        if member.agent.machine.is_some() {
            let serves = health_probe.database.healthy && !member.host.is_crash_looping(now);
            self.truth.record_probe(id, serves);
        }
        if health_probe
            .replication
            .as_ref()
            .is_some_and(|it| it.caught_up.is_ok())
        {
            self.truth.host(id).caught_up_ms = now;
            // A primary and its replicas see each other through their link, without heartbeats.
            if self.replicas.is_some() {
                self.truth.host(id).seen_by_peers_ms = now;
            }
        }
        self.send_input(id, Input::HealthProbe(health_probe));
    }

    /// Returns the true state of the host's database.
    fn database(&self, id: MemberId) -> Database {
        let host = &self.member(id).host;
        Database {
            digest: host.model.running_digest(),
            installed: Some(host.model.installed),
            version: host
                .model
                .running
                .as_ref()
                .filter(|process| process.is_healthy(self.now))
                .map(super::host::Process::reported_version),
            healthy: host.is_healthy(self.now) && !host.refuses_probes(),
            drained: host.model.drained,
        }
    }

    /// Passes one input to `advance` and performs its actions in order. The daemon may crash before
    /// any of them.
    pub fn send_input(&mut self, id: MemberId, input: Input) {
        if !self.member(id).is_awake() {
            return;
        }
        let clock = self.boot_clock(id);
        let relied_on_peers = self.relies_on_peers(id);
        let Some(machine) = &mut self.member_mut(id).agent.machine else {
            return;
        };
        let actions = advance(machine, input, clock);
        if !relied_on_peers && self.relies_on_peers(id) {
            self.check_rejoin_evidence(id);
        }
        for action in actions {
            if self.maybe_crash(id) {
                return;
            }
            self.perform(id, action);
        }
    }

    /// Returns the host's monotonic clock: an ID of the current boot and the time since that boot.
    fn boot_clock(&self, id: MemberId) -> Now {
        let member = self.member(id);
        let mut boot = [0; 32];
        boot[..8].copy_from_slice(&member.boot_count.to_be_bytes());
        Now {
            boot: Digest::from_bytes(boot),
            ms: member.boot_ms(self.now),
        }
    }

    /// Performs one action that the agent's state machine returned.
    fn perform(&mut self, id: MemberId, action: Action) {
        let (now, name) = (self.now, self.member(id).name.clone());
        match action {
            Action::Persist => {
                let agent = &mut self.member_mut(id).agent;
                if let Some(machine) = &agent.machine {
                    agent.disk = machine.ledger.clone();
                }
                let work = agent.disk.work.as_ref().filter(|work| work.is_answered());
                if let Some(work) = work.cloned() {
                    self.truth.record_result(id, &work);
                }
            }
            Action::SetReady(ready) => {
                if self.member(id).host.ready != ready {
                    self.trace.record(now, format_args!("{name} ready={ready}"));
                    self.member_mut(id).host.ready = ready;
                    self.truth.record_readiness(id, &self.members, now, !ready);
                    // `false`: this is a readiness change, not a stop.
                    self.check_data_invariant(id, false);
                }
            }
            Action::HealthProbe => {
                let at = now + self.random.between(5, 40);
                self.schedule(at, Event::HealthProbe(id));
            }
            Action::Propose(observation) => {
                self.check_caught_up(id, &observation);
                let agent = &mut self.member_mut(id).agent;
                if agent.traced_sequence < observation.sequence {
                    agent.traced_sequence = observation.sequence;
                    self.check_reported_result(id, &observation.report);
                    self.trace.record(
                        now,
                        format_args!(
                            "{name} reports {} {}: {:?}",
                            observation.generation, observation.sequence, observation.report
                        ),
                    );
                }
                self.send(id, Message::Report(observation));
            }
            Action::RequestPermit(permit) => {
                if permit.kind == PermitKind::Restart {
                    self.truth.record_restart_request(id, now);
                }
                self.trace.record(
                    now,
                    format_args!(
                        "{name} asks {:?} {} attempt {}",
                        permit.kind, permit.generation, permit.attempt
                    ),
                );
                self.send(id, Message::Permit(name, permit, None));
            }
            Action::Run {
                id: running_id,
                effect: requested_effect,
            } => self.start_effect(id, running_id, requested_effect),
            Action::Cancel { id: running_id } => {
                let at = now + self.random.between(5, 60);
                let incarnation = self.member(id).agent.incarnation;
                self.schedule(
                    at,
                    Event::FinishEffect {
                        member: id,
                        effect_id: running_id,
                        incarnation,
                        cancelled: true,
                    },
                );
            }
        }
    }

    /// Sends a message to the leader that this member knows. In the fault phase it may be lost,
    /// delayed or duplicated.
    pub fn send(&mut self, from: MemberId, message: Message) {
        let Some(to) = self.known_leader(from) else {
            self.coverage.messages_lost += 1;
            return;
        };
        let copies = if self.in_fault_phase() && self.random.percent(4) {
            2
        } else {
            1
        };
        self.coverage.messages_duplicated += copies - 1;
        for _ in 0..copies {
            if self.in_fault_phase() && self.random.percent(3) {
                self.coverage.messages_lost += 1;
                continue;
            }
            let late = self.in_fault_phase() && self.random.percent(4);
            self.coverage.messages_late += u64::from(late);
            let delay = if late {
                self.random.between(500, 6_000)
            } else {
                self.random.between(1, 30)
            };
            self.schedule(
                self.now + delay,
                Event::Message {
                    from,
                    to,
                    message: Box::new(message.clone()),
                },
            );
        }
    }

    /// Returns the current leader if its messages reach this member, or else the last leader in the
    /// member's own state.
    fn known_leader(&self, from: MemberId) -> Option<MemberId> {
        let member = self.member(from);
        if member.leader_state.is_some() {
            return Some(from);
        }
        let leader = self.log.leader?;
        let is_leader_reachable = self.links.is_connected(leader, from);
        let known = member.state.head.term.leader;
        if is_leader_reachable {
            Some(leader)
        } else {
            known
        }
    }

    /// Delivers a message. The recipient drops it unless it believes that it is the leader.
    pub fn receive_message(&mut self, from: MemberId, to: MemberId, message: Message) {
        if !self.is_awake(to) || !self.links.is_connected(from, to) || self.member(from).removed {
            return;
        }
        let (now, name) = (self.now, self.member(from).name.clone());
        let Some(leader) = &mut self.member_mut(to).leader_state else {
            return;
        };
        let actor = Principal::Member { member: from };
        match message {
            Message::Sample(sample, wall_ms, applied) => {
                leader.record_sample(name, sample, applied, now);
                leader.clocks.insert(from, (now, wall_ms));
            }
            Message::Report(observation) => {
                self.append(to, actor, None, Command::Observe(observation));
            }
            Message::Permit(node, permit, arrival) => {
                let arrival = arrival.unwrap_or_else(|| self.arrival(to));
                self.handle_permit_request(from, to, (node, permit), arrival);
            }
        }
    }

    /// Has the leader `to` append the permit, reject it, or retry after 100 ms if the cache barrier
    /// still delays it.
    fn handle_permit_request(
        &mut self,
        from: MemberId,
        to: MemberId,
        (node, permit): (NodeName, Permit),
        arrival: Arrival,
    ) {
        let result = match self.evaluate_barrier(to, (&node, &permit), arrival) {
            Barrier::Open => self.evaluate_permit(to, &node, &permit),
            Barrier::Rejected(reason) => Err(reason),
            Barrier::Waits => {
                let message = Box::new(Message::Permit(node, permit, Some(arrival)));
                return self.schedule(self.now + 100, Event::Message { from, to, message });
            }
        };
        match result {
            Ok(()) => {
                self.check_barrier_passed(to, (&node, &permit), arrival);
                let actor = Principal::Member { member: from };
                self.append(to, actor, None, AcceptPermit { node, permit }.into());
            }
            Err(reason) => {
                self.trace.record(
                    self.now,
                    format_args!("{node} {:?} refused by member {to}: {reason}", permit.kind),
                );
                self.respond(to, from, Input::PermitRefused { permit, reason });
            }
        }
    }

    /// Sends the leader's response to a host. It may be lost.
    pub fn respond(&mut self, from: MemberId, to: MemberId, input: Input) {
        if self.links.is_connected(from, to) && !(self.in_fault_phase() && self.random.percent(5)) {
            let at = self.now + self.random.between(1, 30);
            self.schedule(
                at,
                Event::Response {
                    to,
                    input: Box::new(input),
                },
            );
        }
    }

    /// Sends a health sample to the leader.
    pub fn send_sample(&mut self, id: MemberId) {
        let member = self.member(id);
        let Some(machine) = member.agent.machine.as_ref().filter(|_| member.is_awake()) else {
            return;
        };
        let database = self.database(id);
        let mut stored_probe = machine.memory.probe.clone();
        let is_crash_looping = stored_probe.as_mut().is_some_and(|probe| {
            probe.database = database.clone();
            machine.memory.is_crash_looping(probe)
        });
        let mut sample = Sample {
            healthy: database.healthy && !is_crash_looping,
            version: database.version,
            digest: database.digest,
            ready: member.host.ready,
            drained: database.drained,
            safe_to_stop: Ok(()),
            has_response: self.has_response(id),
            is_health_unknown: member.host.refuses_probes(),
            replication: self.replication(id),
            // 1 TiB, so that disk space never blocks a plan.
            disk_free_bytes: 1 << 40,
            generation: machine.ledger.newest_generation,
            step: machine.ledger.step(),
            remarks: Remarks {
                problem: machine.ledger.data.missing_data.clone(),
                crashes: machine.ledger.crash_count(),
                recent_crashes: machine.ledger.recent_crashes(member.boot_ms(self.now)),
                rolls_back_at_exit: machine.ledger.rolls_back_at_exit(),
                is_stopped_on_request: machine.ledger.is_stopped_on_request(),
                data: member.host.data.records.status(),
                ..Remarks::default()
            },
        };
        if let Some((cause, _)) = member.host.data.listener.cause {
            cause.add_to(&mut sample);
        }
        let (wall_ms, applied) = (member.wall_ms(self.now), member.applied as u64);
        self.send(id, Message::Sample(sample, wall_ms, applied));
    }
}
