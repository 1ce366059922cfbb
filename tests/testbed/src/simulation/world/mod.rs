//! The simulated world of one seed: members on a model Raft log, hosts, clocks and an event queue
//! in virtual time.
//!
//! The code under test is real: `apply`, `decide`, `permit::may` and `advance`. This module models
//! everything around it. `log` and `consensus` replace Raft, `leader` and `agent` replace the
//! daemon's loops, and `host`, `database` and `effects` replace the machine. Other modules act as
//! operators and clients.
//!
//! A run starts with a fault phase, in which faults and operator commands occur at random. After it
//! the cluster must settle within `SETTLE_TIMEOUT_MS` (I11). Invariants are checked by the oracle
//! for committed entries, and against `GroundTruth` for events on hosts.

pub mod agent;
pub mod host;
pub mod keys;
pub mod links;
pub mod log;
pub mod member;

mod acts;
mod approvers;
mod caches;
mod clients;
mod clocks;
mod colleagues;
mod consensus;
mod data_checks;
mod database;
mod forming;
mod hearsay;
mod intruder;
mod leader;
mod operator;
mod others;
mod programs;
pub mod truth;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, PlanId};
use aegis_updates_core::decision::waiting::Wait;
use aegis_updates_core::host_machine::{Failure, Gave, Input};
use aegis_updates_core::state_machine::commands::Command;
use aegis_updates_core::state_machine::image;
use aegis_updates_core::state_machine::submission::Position;
use agent::Letter;
use links::Links;
use log::{Entry, Log};
use member::{Daemon, Member};
use truth::Truth;

use super::coverage::Coverage;
use super::invariants::{i10, i11};
use super::oracle::Oracle;
use super::random::Random;
use super::setting::Setting;
use super::trace::Trace;

/// Something that happens at a scheduled virtual time. See `World::handle`.
pub enum Event {
    Raft,
    Lap(MemberId),
    Sample(MemberId),
    HealthProbe(MemberId),
    ActActs {
        member: MemberId,
        act: u64,
        life: u64,
    },
    ActEnds {
        member: MemberId,
        act: u64,
        life: u64,
        cancelled: bool,
    },
    Letter {
        from: MemberId,
        to: MemberId,
        letter: Box<Letter>,
    },
    Answer {
        to: MemberId,
        input: Box<Input>,
    },
    Append {
        member: MemberId,
        term: u64,
        command: Box<Command>,
    },
    Transfer {
        from: MemberId,
        to: MemberId,
    },
    DatabaseEnds {
        member: MemberId,
        run: u64,
    },
    KeepRunning {
        member: MemberId,
    },
    StartDaemon(MemberId),
    Thaw(MemberId),
    PowerCut(MemberId),
    PowerOn(MemberId),
    Heal,
    Fault,
    FaultsEnd,
    Operator,
    Colleagues,
    TurnBack(PlanId),
    FallIll(MemberId),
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
    pub chance: Random,
    pub setting: Setting,
    pub log: Log,
    pub links: Links,
    pub members: Vec<Member>,
    pub truth: Truth,
    pub oracle: Oracle,
    pub coverage: Coverage,
    pub trace: Trace,
    /// What the leader was waiting for at its last step.
    pub waits: Vec<Wait>,
    pub slow_until_ms: u64,
    pub slow_disk_until_ms: u64,
    pub origin_down_until_ms: u64,
    /// Results of effects that have been applied but not yet reported, by member, effect ID and
    /// daemon incarnation.
    pub results: BTreeMap<(MemberId, u64, u64), Result<Gave, Failure>>,
    /// The revision and precondition digest from each plan's preview, to be used when it is
    /// executed.
    previewed: BTreeMap<PlanId, (u64, Digest)>,
    queue: BinaryHeap<Reverse<Scheduled>>,
    scheduled: u64,
}

/// How long the cluster may take to settle after the fault phase. It covers staging, updating and
/// rolling back every node within its deadlines, plus the strategy's two plan deadlines.
pub const BOUND_MS: u64 = 700_000;
/// The cluster counts as settled after staying so for this long.
const REST_MS: u64 = 5_000;

impl World {
    pub fn new(seed: u64, setting: Setting, keep_trace: bool) -> Self {
        let oracle = Oracle::new();
        Self {
            now: 0,
            random: Random::new(seed),
            chance: Random::new(!seed),
            setting,
            log: Log::new(),
            links: Links::default(),
            members: Vec::new(),
            truth: Truth::default(),
            oracle,
            coverage: Coverage::default(),
            trace: Trace::new(keep_trace),
            waits: Vec::new(),
            slow_until_ms: 0,
            slow_disk_until_ms: 0,
            origin_down_until_ms: 0,
            results: BTreeMap::new(),
            previewed: BTreeMap::new(),
            queue: BinaryHeap::new(),
            scheduled: 0,
        }
    }

    pub fn at_time(&mut self, at_ms: u64, event: Event) {
        self.scheduled += 1;
        let number = self.scheduled;
        self.queue.push(Reverse(Scheduled {
            at_ms,
            number,
            event,
        }));
    }

    /// Runs until the cluster settles after the fault phase, the timeout expires or an invariant is
    /// violated.
    pub fn run(&mut self) {
        self.run_to_rest(self.setting.faults_end_ms + BOUND_MS);
    }

    /// Like `run`, but counts the timeout from now. Use it after submitting a command.
    pub fn rest(&mut self) {
        self.run_to_rest(self.now + BOUND_MS);
    }

    fn run_to_rest(&mut self, end: u64) {
        let mut rests_since = None;
        while let Some(Reverse(next)) = self.queue.pop() {
            self.now = next.at_ms.max(self.now);
            self.coverage.events += 1;
            self.handle(next.event);
            self.oracle.take_wrongs(&mut self.truth);
            if self.oracle.is_broken() {
                return;
            }
            if self.now > end {
                break;
            }
            if self.now > self.setting.faults_end_ms && self.coverage.events.is_multiple_of(16) {
                if i11::unrest(self).is_none() {
                    let since = *rests_since.get_or_insert(self.now);
                    if self.now - since >= REST_MS {
                        break;
                    }
                } else {
                    rests_since = None;
                }
            }
        }
        if let Some(unrest) = i11::unrest(self) {
            self.oracle.broken("I11", unrest);
        }
    }

    /// Runs until the condition holds. Returns false on a timeout or an invariant violation.
    pub fn run_until(&mut self, within_ms: u64, so: impl Fn(&Self) -> bool) -> bool {
        let limit = self.now + within_ms;
        while !so(self) {
            let Some(Reverse(next)) = self.queue.pop() else {
                return false;
            };
            self.now = next.at_ms.max(self.now);
            self.handle(next.event);
            self.oracle.take_wrongs(&mut self.truth);
            if self.oracle.is_broken() || self.now > limit {
                return false;
            }
        }
        true
    }

    fn handle(&mut self, event: Event) {
        if let Some(later) = self.put_off(&event) {
            return self.at_time(later, event);
        }
        match event {
            Event::Raft => {
                self.raft();
                self.truth.beat(&self.members, self.now);
                self.clients_act();
                let strategy = self.setting.strategy.clone().completed();
                self.oracle
                    .down_by_plan(&self.truth, strategy.max_unavailable as usize);
                let beat = self.random.between(20, 60);
                self.at_time(self.now + beat, Event::Raft);
            }
            Event::Lap(id) => {
                self.lap_agent(id);
                if self.is_awake(id) {
                    self.lap_leader(id);
                }
                let gap = self.lap_gap(id);
                self.at_time(self.now + gap, Event::Lap(id));
            }
            Event::Sample(id) => {
                self.tell(id, Input::Tick);
                self.sample(id);
                self.at_time(self.now + 1_000, Event::Sample(id));
            }
            Event::HealthProbe(id) => self.look(id),
            Event::ActActs { member, act, life } => self.act_acts(member, act, life),
            Event::ActEnds {
                member,
                act,
                life,
                cancelled,
            } => self.act_ends(member, act, life, cancelled),
            Event::Letter { from, to, letter } => self.letter(from, to, *letter),
            Event::Answer { to, input } => self.tell(to, *input),
            Event::Append {
                member,
                term,
                command,
            } => self.append_late(member, term, *command),
            Event::Transfer { from, to } => self.transfer(from, to),
            Event::DatabaseEnds { member, run } => self.database_ends(member, run),
            Event::KeepRunning { member } => self.keep_running(member),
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
            Event::Fault => self.fault(),
            Event::FaultsEnd => self.faults_end(),
            Event::Operator => self.operator(),
            Event::Colleagues => self.colleagues_act(),
            Event::TurnBack(plan) => self.turn_back(plan),
            Event::FallIll(id) => self.fall_ill(id),
        }
    }

    /// If the event belongs to a frozen daemon, returns the time after the thaw at which to run it.
    fn put_off(&self, event: &Event) -> Option<u64> {
        let (Event::Lap(id)
        | Event::HealthProbe(id)
        | Event::Append { member: id, .. }
        | Event::Answer { to: id, .. }
        | Event::ActActs { member: id, .. }
        | Event::ActEnds { member: id, .. }
        | Event::Letter { to: id, .. }) = event
        else {
            return None;
        };
        match self.member(*id).daemon {
            Daemon::Frozen { until_ms } if until_ms > self.now => Some(until_ms + 1),
            _ => None,
        }
    }

    /// Passes a committed entry to the oracle and acts on what it found.
    fn oracle_sees(&mut self, position: Position, entry: &Entry) {
        self.coverage.entries += 1;
        let refused = self.oracle.sees(
            self.now,
            position,
            entry,
            &mut self.coverage,
            &mut self.trace,
        );
        for member in self.oracle.removed_members() {
            self.members[(member.0 - 1) as usize].removed = true;
            self.truth.written_off(member);
        }
        if let Some(written_off) = self.oracle.take_written_off() {
            self.truth.written_off(written_off);
        }
        if let Some(plan) = self.oracle.plan_ended() {
            i10::judge(self, plan);
            self.plan_ended(plan);
        }
        if let (Some((to, input)), Some(leader)) = (refused, self.log.leader) {
            self.answer(leader, to, input);
        }
    }

    /// Checks I11: a rollback must not run into its deadline long after the faults ended, unless
    /// something still blocks it.
    fn plan_ended(&mut self, plan: PlanId) {
        let quiet =
            self.now > self.setting.faults_end_ms + self.setting.strategy.rollback_deadline.0;
        let all_there = self
            .members
            .iter()
            .all(|member| member.removed || member.has_power());
        let state = &self.oracle.state;
        let found = state.plans.get(&plan);
        let detail = found.and_then(|plan| plan.detail.clone());
        // A skipped node that is down is the operator's to repair, and the other nodes wait for it.
        let skipped = found.is_some_and(|plan| i11::skipped_is_out(state, plan));
        // The previous release may be bad too. Then no node can safely be taken down.
        let sound = self.members.iter().all(|member| {
            let process = member.host.process.as_ref();
            member.removed || process.is_some_and(|process| process.stays())
        });
        let detail = detail.unwrap_or_default();
        if let Err(detail) = i11::overdue(&detail, quiet && all_there && sound && !skipped) {
            self.oracle.broken("I11", detail);
        }
    }

    /// Reloads a member's state from its serialized rows, as a restarted daemon does, and checks
    /// that it is unchanged (I14).
    pub fn restore_image(&mut self, id: MemberId) {
        let at = self.at(id);
        let before = &self.members[at].state;
        let restored = image::all(before).and_then(|rows| image::restore(rows.into_iter()));
        match restored {
            Ok(state) if state == *before => self.members[at].state = state,
            Ok(_) => self
                .oracle
                .broken("I14", format!("member {id}: the image is not the state")),
            Err(error) => self.oracle.broken("I14", format!("member {id}: {error}")),
        }
    }

    /// Occasionally crashes the daemon between two actions during the fault phase. Returns true if
    /// it did.
    fn crashes_here(&mut self, id: MemberId) -> bool {
        let dies = self.faulty()
            && self.setting.fault_rate > 0
            && self.random.next() % 4_000 < self.setting.fault_rate / 20;
        if dies {
            self.coverage.crashes_between_actions += 1;
            let (now, back) = (self.now, self.random.between(100, 5_000));
            self.trace.say(
                now,
                format_args!("FAULT crash between actions (member {id})"),
            );
            self.crash_daemon(id, now + back);
        }
        dies
    }

    /// Returns whether random faults are enabled and the fault phase has not ended.
    pub fn faulty(&self) -> bool {
        self.now < self.setting.faults_end_ms && self.setting.fault_rate > 0
    }

    pub fn at(&self, id: MemberId) -> usize {
        (id.0 - 1) as usize
    }

    pub fn member(&self, id: MemberId) -> &Member {
        &self.members[self.at(id)]
    }

    pub fn member_mut(&mut self, id: MemberId) -> &mut Member {
        let at = self.at(id);
        &mut self.members[at]
    }

    pub fn is_awake(&self, id: MemberId) -> bool {
        self.member(id).is_awake()
    }

    /// Returns the members that have not been removed from the cluster.
    pub fn present(&self) -> Vec<MemberId> {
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
