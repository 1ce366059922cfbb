//! The transitions (moves) of the explorer, a test that tries every order of events in a small
//! cluster. This file lists the moves that are possible in a state, and applies them.
//!
//! Normal moves occur in every run. Faults occur a bounded number of times on each path. Time
//! passes only when no other move is possible, or as a fault.
//!
//! A grant is the leader's decision to disrupt a node. The node's host then needs two permits
//! (short leases), one to drain and one to restart. An effect is one operation on a host, such as
//! stopping the database.

use aegis_updates_cluster::state_machine::commands::{
    CancelPlan, Command, PausePlan, RecordHandoffFailure, RollBackPlan,
};
use aegis_updates_model::plans::plan::Status;

use super::model::{HOSTS, Model, PLAN, member, name};

/// Longer than a permit's lease and a grant's maximum age, so that one time jump expires both.
const JUMP_MS: u64 = 6_000;
/// Interval between a host's periodic inputs.
const ROUND_MS: u64 = 250;
/// Longer than all deadlines of one step together. A state that has not changed by then is stuck.
const STALL_TIMEOUT_MS: u64 = 100_000;

/// How many entries a member may lag, or a decision be delayed. This is more than a grant and its
/// two permits.
const ENTRIES_LATE_MAX: u64 = 4;

/// One transition. A `usize` is a host index unless stated otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Move {
    /// Applies and completes this host's running effect.
    Effect(usize),
    /// Delivers the message at this index in `Model::messages`.
    Deliver(usize),
    /// The leader makes a decision, but does not append it yet.
    Decide,
    /// The leader appends its pending decision.
    Append,
    /// The leader appends the decision that `Fault::DelayDecision` delayed.
    AppendDelayed,
    /// The leader transfers its leadership to the member that it chose.
    Handoff,
    /// A lagging member applies all committed entries.
    CatchUp(usize),
    /// Time advances until another move is possible.
    Wait,
    Fault(Fault),
}

/// Groups of faults. Each group is explored separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    Loss,
    Lateness,
    Leaders,
    Crashes,
    Time,
    Operator,
}

impl FaultKind {
    pub const ALL: [Self; 6] = [
        Self::Loss,
        Self::Lateness,
        Self::Leaders,
        Self::Crashes,
        Self::Time,
        Self::Operator,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Drops the message at this index in `Model::messages`.
    Lose(usize),
    /// A decision is delayed, and the leader decides again in the meantime.
    DelayDecision,
    /// The leader's attempt to transfer its leadership fails.
    HandoffFails,
    ChangeLeader(usize),
    /// This member stops applying committed entries for a while.
    Lag(usize),
    /// The daemon crashes before its running effect is applied.
    CrashBefore(usize),
    /// The daemon crashes after its effect is applied, but before it sees the result.
    CrashAfter(usize),
    /// Time jumps forward while every host is idle.
    TimePasses,
    /// This host is frozen while time jumps forward, and then resumes its effect.
    Freeze(usize),
    Pause,
    Cancel,
    Rollback,
}

impl Fault {
    const fn kind(self) -> FaultKind {
        match self {
            Self::Lose(_) => FaultKind::Loss,
            Self::DelayDecision | Self::Lag(_) => FaultKind::Lateness,
            Self::HandoffFails | Self::ChangeLeader(_) => FaultKind::Leaders,
            Self::CrashBefore(_) | Self::CrashAfter(_) => FaultKind::Crashes,
            Self::TimePasses | Self::Freeze(_) => FaultKind::Time,
            Self::Pause | Self::Cancel | Self::Rollback => FaultKind::Operator,
        }
    }
}

impl Model {
    /// Returns every possible move, including faults of these kinds until `max_faults` is reached.
    pub fn moves(&self, kinds: &[FaultKind], max_faults: u8) -> Vec<Move> {
        let mut moves = self.normal_moves();
        if self.fault_count < max_faults && !self.plan_is_final() {
            let faults = self.possible_faults().into_iter();
            let wanted = faults.filter(|fault| kinds.contains(&fault.kind()));
            moves.extend(wanted.map(Move::Fault));
        }
        moves
    }

    /// Returns the moves that are possible without a fault. Empty only in a settled state.
    pub fn normal_moves(&self) -> Vec<Move> {
        let mut moves: Vec<Move> = (0..HOSTS)
            .filter(|index| self.hosts[*index].in_flight.is_some())
            .map(Move::Effect)
            .collect();
        moves.extend((0..self.messages.len()).map(Move::Deliver));
        if self.decided.is_some() {
            moves.push(Move::Append);
        } else if !self.leader_awaits_apply {
            let decision = self.decision();
            moves.extend(decision.proposal.map(|_| Move::Decide));
            moves.extend(decision.handoff.map(|_| Move::Handoff));
        }
        // Time may pass during a lag or a delay, so this is decided before their moves are added.
        let must_wait = moves.is_empty() && !self.is_settled();
        moves.extend(self.delayed.iter().map(|_| Move::AppendDelayed));
        let lags = (0..HOSTS).filter(|index| self.hosts[*index].lagging_since.is_some());
        moves.extend(lags.map(Move::CatchUp));
        moves.extend(must_wait.then_some(Move::Wait));
        moves
    }

    fn possible_faults(&self) -> Vec<Fault> {
        let mut faults: Vec<Fault> = (0..self.messages.len()).map(Fault::Lose).collect();
        for index in 0..HOSTS {
            if self.hosts[index].in_flight.is_some() {
                faults.extend([
                    Fault::CrashBefore(index),
                    Fault::CrashAfter(index),
                    Fault::Freeze(index),
                ]);
            }
            if index != self.leader {
                faults.push(Fault::ChangeLeader(index));
            }
            if self.hosts[index].lagging_since.is_none() {
                faults.push(Fault::Lag(index));
            }
        }
        if self.decided.is_some() && self.delayed.is_none() {
            faults.push(Fault::DelayDecision);
        }
        if self.decided.is_none() && self.decision().handoff.is_some() {
            faults.push(Fault::HandoffFails);
        }
        faults.push(Fault::TimePasses);
        let plan = self.committed.state.active_plan();
        if plan.is_some_and(|plan| plan.status == Status::InProgress) {
            faults.extend([Fault::Pause, Fault::Cancel, Fault::Rollback]);
        }
        faults
    }

    pub fn apply_move(&mut self, next_move: &Move) {
        match *next_move {
            Move::Effect(index) => self.run_effect(index),
            Move::Deliver(position) => {
                let (from, message) = self.messages.remove(position);
                self.deliver(from, message);
            }
            Move::Decide => self.decided = self.decision().proposal,
            Move::Append => {
                let command = self.decided.take();
                self.leader_awaits_apply = self.hosts[self.leader].lagging_since.is_some();
                self.append_decided(command);
            }
            Move::AppendDelayed => {
                let command = self.delayed.take();
                self.append_decided(command.map(|(command, _)| command));
            }
            Move::Handoff => {
                let target = self.decision().handoff;
                let to = (0..HOSTS).find(|index| Some(member(*index)) == target);
                self.change_leader(to.unwrap_or(self.leader));
            }
            Move::CatchUp(index) => self.catch_up(index),
            Move::Wait => self.wait(),
            Move::Fault(fault) => {
                self.fault_count += 1;
                self.inject_fault(fault);
            }
        }
        self.expire_delays();
        self.step_agents(None);
    }

    /// Ends lags and drops delayed decisions after `ENTRIES_LATE_MAX` entries. Otherwise each would
    /// be combined with every later state.
    fn expire_delays(&mut self) {
        let newest = self.committed.index;
        let has_ended = |since: u64| newest >= since + ENTRIES_LATE_MAX;
        if self
            .delayed
            .as_ref()
            .is_some_and(|(_, since)| has_ended(*since))
        {
            self.delayed = None;
        }
        for index in 0..HOSTS {
            if self.hosts[index].lagging_since.is_some_and(has_ended) {
                self.catch_up(index);
            }
        }
    }

    fn inject_fault(&mut self, fault: Fault) {
        match fault {
            Fault::Lose(position) => {
                self.messages.remove(position);
            }
            Fault::DelayDecision => {
                let since = self.committed.index;
                self.delayed = self.decided.take().map(|command| (command, since));
            }
            Fault::HandoffFails => {
                let failed = Command::RecordHandoffFailure(RecordHandoffFailure {
                    target: self.decision().handoff,
                    reason: "the target did not become leader".to_owned(),
                });
                self.append_decided(Some(failed));
            }
            Fault::ChangeLeader(to) => self.change_leader(to),
            Fault::Lag(index) => self.hosts[index].lagging_since = Some(self.committed.index),
            Fault::CrashBefore(index) => {
                self.hosts[index].in_flight = None;
                self.restart_daemon(index);
            }
            Fault::CrashAfter(index) => {
                if let Some((_, effect)) = self.hosts[index].in_flight.take() {
                    // The result is lost in the crash.
                    let _ = self.apply_effect(index, &effect);
                }
                self.restart_daemon(index);
            }
            Fault::TimePasses => self.now_ms += JUMP_MS,
            Fault::Freeze(index) => {
                self.now_ms += JUMP_MS;
                self.step_agents(Some(index));
                self.run_effect(index);
            }
            Fault::Pause => self.append_as_operator(Command::PausePlan(PausePlan { plan: PLAN })),
            Fault::Cancel => {
                self.append_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
            }
            Fault::Rollback => self.append_as_operator(Command::RollBackPlan(RollBackPlan {
                plan: PLAN,
                nodes: None,
                data: Default::default(),
            })),
        }
    }

    /// Advances time until another move is possible or the state is settled. On timeout, records a
    /// violation of I11 (plans do not get stuck).
    fn wait(&mut self) {
        let until_ms = self.now_ms + STALL_TIMEOUT_MS;
        while self.now_ms < until_ms {
            self.now_ms += ROUND_MS;
            self.step_agents(None);
            if self.normal_moves() != [Move::Wait] {
                return;
            }
        }
        self.violation = Some(format!("I11: no progress for {STALL_TIMEOUT_MS} ms"));
    }

    fn change_leader(&mut self, index: usize) {
        self.leader = index;
        self.term += 1;
        (self.decided, self.delayed, self.leader_awaits_apply) = (None, None, false);
        self.open_term();
        // The seeded bug: forget which nodes are allowed to be down.
        if self.setup.new_leaders_free_slots {
            let mut state = self.committed.state.clone();
            for node in state.nodes.values_mut() {
                node.slot = None;
            }
            self.commit_state(state);
        }
    }

    fn catch_up(&mut self, index: usize) {
        self.hosts[index].lagging_since = None;
        self.hosts[index].applied = self.committed.clone();
        self.leader_awaits_apply &= index != self.leader;
    }

    fn plan_is_final(&self) -> bool {
        let plan = self.committed.state.plans.get(&PLAN);
        plan.is_none_or(|plan| plan.status.is_final())
    }

    /// Returns whether the plan has ended or waits for an operator, and no healthy database is out
    /// of rotation or holds a slot.
    pub fn is_settled(&self) -> bool {
        let plan = self.committed.state.plans.get(&PLAN);
        let has_ended = plan.is_some_and(|plan| {
            let paused = matches!(plan.status, Status::Paused { .. });
            plan.status.is_final() || (paused && !plan.cancelling)
        });
        let out_of_rotation = |index: &usize| {
            let host = &self.hosts[*index];
            let node = self.committed.state.nodes.get(&name(*index));
            let holds_slot = node.is_some_and(|node| node.slot.is_some());
            self.is_healthy(*index) && (!host.ready || host.model.drained || holds_slot)
        };
        has_ended && !(0..HOSTS).any(|index| out_of_rotation(&index))
    }
}
