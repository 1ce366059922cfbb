//! Compares each outcome with the model, and records which situations a history has reached.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{NODES, Node, Outcome, Roll, RollbackPolicy, Setting, Started, Step, Version};
use super::model::{Ban, Model};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    StartedAgainst(Ban),
    /// The product refused a step that no restriction forbids.
    Refused(String),
    /// The leader did not roll this release, which no restriction forbids.
    NotRolled(Version),
    /// The leader left this node on a revoked release, although no restriction forbids its rollback.
    NotRolledBack(Node),
    /// The plan is not the one that was requested. For example, it became a hard fork.
    OtherPlan,
    RollbackPolicyIgnored(RollbackPolicy),
    /// The cluster lacks a restriction that the step did not lift.
    Vanished(Setting),
    Unexpected(Setting),
    /// No journal record names this lifted restriction.
    Unrecorded(Setting),
    /// The journal names a restriction that the step did not lift.
    FalselyRecorded(Setting),
}

/// A situation that the histories must reach. A ban counts only if no other ban applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Situation {
    ManualRollBanned(Ban),
    AutomaticRollBanned(Ban),
    AutomaticRollbackBanned(Ban),
    /// An automatic roll would skip a hard fork, and its target is not one.
    FixAfterHardFork,
    /// The argument is a variant of `Setting`.
    Lifted(&'static str),
    LiftedByRestore,
    ManualRoll,
    ApprovedRoll,
    HardForkRoll,
    RollWithPolicy(RollbackPolicy),
    AutomaticRoll,
    AutomaticRollBelowNewest,
    ManualRollback,
    AutomaticRollback,
}

#[derive(Default)]
pub struct Checker {
    pub model: Model,
    pub reached: BTreeSet<Situation>,
}

impl Checker {
    /// Checks the next step of a history, and applies it to the model.
    pub fn check(&mut self, step: &Step, outcome: &Outcome) -> Result<(), Violation> {
        match step {
            Step::Create(request) => self.check_creation(request, outcome)?,
            Step::Execute => self.check_execution(outcome)?,
            Step::Decide => self.check_decision(outcome)?,
            Step::RollBack => self.check_manual_rollback(outcome)?,
            _ if outcome.started.is_some() => return Err(Violation::OtherPlan),
            _ => require_accepted(outcome)?,
        }
        let before = self.model.settings_before(step);
        if outcome.refusal.is_none() {
            self.model.apply(step, outcome.started.as_ref());
        }
        self.check_settings(step, &before, outcome)
    }

    fn check_creation(&mut self, request: &Roll, outcome: &Outcome) -> Result<(), Violation> {
        let bans = self.model.bans_on_creation(request);
        self.record_only_ban(&bans, Situation::ManualRollBanned);
        check_answer(&bans, outcome)
    }

    fn check_execution(&mut self, outcome: &Outcome) -> Result<(), Violation> {
        let pending = self.model.pending.clone().expect("a plan is pending");
        let Some(Started::Update(roll, policy)) = &outcome.started else {
            let bans = self
                .model
                .bans_on_manual_roll(&pending.roll, &pending.approved_by);
            self.record_only_ban(&bans, Situation::ManualRollBanned);
            check_answer(&bans, outcome)?;
            return require(outcome.refusal.is_some(), Violation::OtherPlan);
        };
        require_no_ban(&self.model.bans_on_manual_roll(roll, &pending.approved_by))?;
        require(*roll == pending.roll, Violation::OtherPlan)?;
        self.reach(Situation::ManualRoll, true);
        self.reach(Situation::ApprovedRoll, !pending.approved_by.is_empty());
        self.reach(Situation::HardForkRoll, roll.hard_fork);
        self.check_rollback_policy(roll, *policy)
    }

    fn check_decision(&mut self, outcome: &Outcome) -> Result<(), Violation> {
        require_accepted(outcome)?;
        let is_rollback = matches!(outcome.started, Some(Started::Rollback { .. }));
        if let Some(node) = self.model.due_for_rollback().filter(|_| !is_rollback) {
            return Err(Violation::NotRolledBack(node));
        }
        let due = self.model.due();
        match &outcome.started {
            None => {
                self.record_automatic_bans();
                due.map_or(Ok(()), |version| Err(Violation::NotRolled(version)))
            }
            Some(Started::Update(roll, policy)) => {
                require_no_ban(&self.model.bans_on_automatic_roll(roll.version))?;
                if let Some(version) = due.filter(|it| *it != roll.version) {
                    return Err(Violation::NotRolled(version));
                }
                let expected = self.model.with_own_flags(&Roll {
                    version: roll.version,
                    nodes: NODES.into(),
                    ..Roll::default()
                });
                require(*roll == expected, Violation::OtherPlan)?;
                let has_newer = self.model.releases.contains_key(&(roll.version + 1));
                self.reach(Situation::AutomaticRoll, true);
                self.reach(Situation::AutomaticRollBelowNewest, has_newer);
                self.check_rollback_policy(roll, *policy)
            }
            Some(Started::Rollback { targets, hard_fork }) => {
                for (&node, &target) in targets {
                    require_no_ban(&self.model.bans_on_automatic_rollback(node, *hard_fork))?;
                    let is_revoked = self.model.is_revoked(target);
                    require(!is_revoked, Violation::StartedAgainst(Ban::Revoked))?;
                }
                self.reach(Situation::AutomaticRollback, true);
                self.check_rollback(targets, *hard_fork)
            }
        }
    }

    /// No restriction forbids an operator's rollback.
    fn check_manual_rollback(&mut self, outcome: &Outcome) -> Result<(), Violation> {
        require_accepted(outcome)?;
        let Some(Started::Rollback { targets, hard_fork }) = &outcome.started else {
            return Err(Violation::OtherPlan);
        };
        self.reach(Situation::ManualRollback, true);
        self.check_rollback(targets, *hard_fork)
    }

    /// The two sides of a hard fork must not run together in a rollback either.
    fn check_rollback(
        &self,
        targets: &BTreeMap<Node, Version>,
        is_hard_fork: bool,
    ) -> Result<(), Violation> {
        let model = &self.model;
        let mut passed = targets
            .iter()
            .flat_map(|(&node, &target)| model.between(target, model.running(node)));
        let is_safe = is_hard_fork || !passed.any(|it| it.hard_fork);
        require(is_safe, Violation::StartedAgainst(Ban::HardFork))
    }

    /// A hard fork ignores the scopes' policies, and is always rolled back.
    fn check_rollback_policy(
        &mut self,
        roll: &Roll,
        actual: Option<RollbackPolicy>,
    ) -> Result<(), Violation> {
        let policy = self.model.rollback_policy(&roll.nodes);
        let Some(policy) = policy.filter(|_| !roll.hard_fork) else {
            return Ok(());
        };
        self.reach(Situation::RollWithPolicy(policy), true);
        require(
            actual == Some(policy),
            Violation::RollbackPolicyIgnored(policy),
        )
    }

    fn check_settings(
        &mut self,
        step: &Step,
        before: &BTreeSet<Setting>,
        outcome: &Outcome,
    ) -> Result<(), Violation> {
        let after = self.model.cluster.settings();
        let lifted = before - &after;
        require_subset(&after, &outcome.stored, Violation::Vanished)?;
        require_subset(&outcome.stored, &after, Violation::Unexpected)?;
        require_subset(&lifted, &outcome.lifted, Violation::Unrecorded)?;
        require_subset(&outcome.lifted, &lifted, Violation::FalselyRecorded)?;
        let is_restore = matches!(step, Step::Restore { .. });
        for setting in lifted {
            self.reach(Situation::Lifted(kind_of(setting)), true);
            self.reach(Situation::LiftedByRestore, is_restore);
        }
        Ok(())
    }

    fn record_automatic_bans(&mut self) {
        for (version, release) in self.model.releases.clone() {
            if self.model.is_upgrade(version) {
                let bans = self.model.bans_on_automatic_roll(version);
                let is_fix = !release.hard_fork && bans == [Ban::HardFork].into();
                self.reach(Situation::FixAfterHardFork, is_fix);
                self.record_only_ban(&bans, Situation::AutomaticRollBanned);
            }
        }
        for node in NODES {
            let bans = self.model.bans_on_automatic_rollback(node, false);
            self.record_only_ban(&bans, Situation::AutomaticRollbackBanned);
        }
    }

    fn record_only_ban(&mut self, bans: &BTreeSet<Ban>, situation: fn(Ban) -> Situation) {
        let only = bans.first().copied().filter(|_| bans.len() == 1);
        self.reached.extend(only.map(situation));
    }

    fn reach(&mut self, situation: Situation, is_reached: bool) {
        self.reached.extend(is_reached.then_some(situation));
    }
}

const fn kind_of(setting: Setting) -> &'static str {
    match setting {
        Setting::ScopeApprover(..) => "ScopeApprover",
        Setting::ScopeRollback(..) => "ScopeRollback",
        Setting::Approval(_) => "Approval",
        Setting::Window(_) => "Window",
        Setting::Cohort(_) => "Cohort",
        Setting::Quarantine(_) => "Quarantine",
        Setting::UnconfirmedPolicy => "UnconfirmedPolicy",
    }
}

/// The product must refuse a request if, and only if, a ban applies.
fn check_answer(bans: &BTreeSet<Ban>, outcome: &Outcome) -> Result<(), Violation> {
    match &outcome.refusal {
        None => require_no_ban(bans),
        Some(why) => require(!bans.is_empty(), Violation::Refused(why.clone())),
    }
}

fn require_accepted(outcome: &Outcome) -> Result<(), Violation> {
    check_answer(&BTreeSet::new(), outcome)
}

fn require_no_ban(bans: &BTreeSet<Ban>) -> Result<(), Violation> {
    let first = bans.first();
    first.map_or(Ok(()), |ban| Err(Violation::StartedAgainst(*ban)))
}

fn require_subset(
    part: &BTreeSet<Setting>,
    whole: &BTreeSet<Setting>,
    violation: fn(Setting) -> Violation,
) -> Result<(), Violation> {
    let missing = part.difference(whole).next();
    missing.map_or(Ok(()), |setting| Err(violation(*setting)))
}

fn require(holds: bool, violation: Violation) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(violation) }
}
