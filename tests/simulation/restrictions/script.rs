//! Draws the steps of a history. It reads the model, so that every step is well-formed. Only a
//! restriction can therefore justify a refusal.

use std::collections::BTreeSet;

use aegis_updates_testbed::simulation::random::Random;

use super::history::{
    APPROVERS, COHORTS, NODES, Name, Release, Roll, RollbackPolicy, SCOPES, Scope, Step, Version,
    WINDOWS,
};
use super::model::Model;

/// A history ends before an approval or a pending plan can expire.
const HOURS_MAX: u64 = 72;

pub struct Script {
    random: Random,
    /// The probability of each restriction in percent. With few restrictions, plans start often and
    /// a single ban decides.
    strictness: u64,
}

impl Script {
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let strictness = random.between(5, 45);
        Self { random, strictness }
    }

    pub fn next(&mut self, model: &Model) -> Step {
        loop {
            if let Some(step) = self.draw(model) {
                return step;
            }
        }
    }

    /// Returns `None` if the drawn kind of step is impossible now.
    fn draw(&mut self, model: &Model) -> Option<Step> {
        let cluster = &model.cluster;
        Some(match self.random.between(0, 99) {
            0..10 => Step::Publish(model.releases.len() as u64 + 1, self.release(model)),
            10..12 => Step::Revoke(self.unrevoked_version(model)?),
            12..14 => {
                let running = model.running(self.pick(NODES)?);
                Step::Revoke(Some(running).filter(|it| *it > 0 && !model.is_revoked(*it))?)
            }
            14..16 => {
                let by = self.unrevoked_version(model)?;
                let version = self.recent(by - 1)?;
                Step::Supersede { version, by }
            }
            16..20 => Step::SetScope(self.pick(SCOPES)?, self.scope()),
            20..22 => Step::AddNode(self.scope_name(model)?, self.pick(NODES)?),
            22..24 => {
                let name = self.scope_name(model)?;
                let nodes = &cluster.scopes[name].nodes;
                let node = self.pick(nodes.clone()).filter(|_| nodes.len() > 1)?;
                Step::RemoveNode(name, node)
            }
            24..26 => Step::RemoveScope(self.scope_name(model)?),
            26..33 => {
                let window = match self.is_strict() {
                    true => self.pick(WINDOWS).filter(|_| self.random.percent(70)),
                    false => Some(WINDOWS[0]),
                };
                Step::SetPolicy(window, self.subset(COHORTS, 30))
            }
            33..36 => Step::SetApprovals(self.approvals()),
            36..38 => Step::Quarantine(self.unrevoked_version(model)?),
            38..40 => Step::Unquarantine(self.pick(cluster.quarantined.clone())?),
            40..65 => self.plan_step(model)?,
            65..70 if model.can_roll_back => Step::RollBack,
            70..87 => Step::Decide,
            87..91 if model.hour < HOURS_MAX => Step::WaitHours(self.random.between(1, 12)),
            91..96 => Step::BackUp {
                is_older: self.random.percent(30),
            },
            96..100 => Step::Restore {
                backup: self.recent(model.backups.len() as u64)? as usize - 1,
                own_approvals: self.approvals(),
                own_scope: {
                    let scope = (self.pick(SCOPES)?, self.scope());
                    self.is_strict().then_some(scope)
                },
            },
            _ => return None,
        })
    }

    fn plan_step(&mut self, model: &Model) -> Option<Step> {
        let Some(pending) = &model.pending else {
            return self.random.percent(50).then(|| self.request(model))?;
        };
        Some(match self.random.between(0, 9) {
            0..3 => {
                // If the plan's scopes have approvers, no other token may approve it.
                let approvers = model.approvers(&pending.roll.nodes);
                let may_approve = |it: &Name| approvers.is_empty() || approvers.contains(it);
                Step::Approve(self.pick(APPROVERS).filter(may_approve)?)
            }
            3..8 => Step::Execute,
            _ => Step::Cancel,
        })
    }

    fn request(&mut self, model: &Model) -> Option<Step> {
        Some(Step::Create(Roll {
            version: self.version(model)?,
            nodes: match self.random.percent(70) {
                true => NODES.into(),
                false => self.nodes(),
            },
            hard_fork: self.random.percent(30),
            back_up_data: self.random.percent(30),
            allow_downgrade: self.random.percent(30),
        }))
    }

    fn release(&mut self, model: &Model) -> Release {
        Release {
            hard_fork: self.is_strict(),
            changes_format: self.is_strict(),
            cohort: self.pick(COHORTS).filter(|_| self.is_strict()),
            not_before: {
                let hour = model.hour + self.random.between(1, 18);
                self.is_strict().then_some(hour)
            },
            ..Release::default()
        }
    }

    fn scope(&mut self) -> Scope {
        let policy = self.pick([RollbackPolicy::Automatic, RollbackPolicy::Manual]);
        Scope {
            nodes: self.nodes(),
            approvers: self.subset(APPROVERS, self.strictness),
            rollback: policy.filter(|_| self.random.percent(50)),
        }
    }

    fn approvals(&mut self) -> usize {
        match self.is_strict() {
            true => self.random.between(1, APPROVERS.len() as u64) as usize,
            false => 0,
        }
    }

    fn nodes(&mut self) -> BTreeSet<u64> {
        let mut nodes = self.subset(NODES, 40);
        nodes.extend(self.pick(NODES));
        nodes
    }

    fn scope_name(&mut self, model: &Model) -> Option<Name> {
        self.pick(model.cluster.scopes.keys().copied())
    }

    fn version(&mut self, model: &Model) -> Option<Version> {
        self.recent(model.releases.len() as u64)
    }

    fn unrevoked_version(&mut self, model: &Model) -> Option<Version> {
        self.version(model).filter(|it| !model.is_revoked(*it))
    }

    /// Returns one of the last three numbers in `1..=count`, usually the last.
    fn recent(&mut self, count: u64) -> Option<u64> {
        let age = self.pick([0, 0, 0, 1, 1, 2])?;
        count.checked_sub(age).filter(|it| *it > 0)
    }

    const fn is_strict(&mut self) -> bool {
        self.random.percent(self.strictness)
    }

    fn pick<T: Copy>(&mut self, from: impl IntoIterator<Item = T>) -> Option<T> {
        self.random.pick(&Vec::from_iter(from)).copied()
    }

    fn subset<T: Ord>(&mut self, of: impl IntoIterator<Item = T>, chance: u64) -> BTreeSet<T> {
        let items = of.into_iter();
        items.filter(|_| self.random.percent(chance)).collect()
    }
}
