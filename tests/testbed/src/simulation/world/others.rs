//! Models background activity: a release publisher, an approver, a second team, journal pruning,
//! and the members' part in state snapshots.
//!
//! These actors seed their own generators from the current time. They therefore do not affect a
//! seed's other random draws until one of them acts.

use std::collections::BTreeSet;

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName, SnapshotId};
use aegis_updates_core::plans::plan::{Plan, Status};
use aegis_updates_core::plans::spec::{Release, Spec};
use aegis_updates_core::plans::strategy::Strategy;
use aegis_updates_core::releases::quarantine::Revocation;
use aegis_updates_core::releases::repository::{Metadata, Repository, Versions};
use aegis_updates_core::snapshots;
use aegis_updates_core::state_machine::approvals;
use aegis_updates_core::state_machine::commands::{
    AdvanceEpoch, ApproveSnapshot, Command, ExecutePlan, InvalidateCache, KeepMetadata, NoteBackup,
    ProposeSnapshot, PruneJournal, TrustRepository,
};

use super::World;
use super::approvers::APPROVER;
use crate::simulation::random::Random;

impl World {
    pub fn others_act(&mut self) {
        if !self.setting.operator_acts {
            return;
        }
        let mut chance = Random::new(self.now);
        let state = &self.oracle.state;
        let pending = state
            .plans
            .open()
            .find(|plan| plan.status == Status::Pending);
        let asks = approvals::needed(state);
        let known = state.repositories.get(&());
        let targets = known.map(|known| known.metadata.versions.targets);
        if let Some(command) = self.second_team() {
            return self.says("a second team", command);
        }
        match (state.live_plan().cloned(), pending.cloned(), targets) {
            (None, Some(plan), _) if asks > 0 && chance.percent(60) => {
                self.approve(APPROVER, &plan)
            }
            (None, _, _) if asks == 0 && chance.percent(2) => self.ask_for_approvals(),
            (None, _, None) if chance.percent(4) => self.trust(),
            (Some(plan), _, Some(targets)) if chance.percent(2) => {
                if let Some(release) = &plan.release {
                    self.revoke(release, targets + 1);
                }
            }
            (_, _, Some(targets)) if chance.percent(10) => self.show(targets - 1),
            (_, _, _) if chance.percent(2) => {
                let keys = vec![format!("row {}", chance.between(1, 3))];
                let epoch = chance.between(1, 9);
                let command = Command::InvalidateCache(InvalidateCache { keys, epoch });
                self.says("invalidate", command);
            }
            (_, _, _) if chance.percent(3) => self.prune(),
            (_, _, _) if chance.percent(3) => {
                let propose = ProposeSnapshot {
                    epoch: None,
                    expected: None,
                    databases: Default::default(),
                };
                self.says("propose a snapshot", Command::ProposeSnapshot(propose));
            }
            (_, _, _) if self.setting.strategy.hard_fork && chance.percent(10) => {
                let from = self.oracle.state.head.identity_epoch;
                self.says("advance the epoch", AdvanceEpoch { from }.into());
            }
            _ => {}
        }
    }

    /// Sometimes returns a command from a second team that shares the cluster. Each team updates
    /// its own nodes, possibly at the same time.
    fn second_team(&self) -> Option<Command> {
        let mut chance = Random::new(self.now + 1);
        let state = &self.oracle.state;
        let strategy = &self.setting.strategy;
        if strategy.hard_fork || state.nodes.len() < 3 || !chance.percent(12) {
            return None;
        }
        let waits = |plan: &&Plan| plan.status == Status::Pending && plan.asked_nodes.is_some();
        if let Some(pending) = state.plans.open().find(waits) {
            let (plan, revision) = (pending.id, None);
            return Some(Command::ExecutePlan(ExecutePlan {
                plan,
                revision,
                basis: None,
            }));
        }
        let others = state.live_plans().flat_map(|plan| plan.nodes.keys());
        let others: Vec<&NodeName> = others.collect();
        let free = state.nodes.keys().filter(|name| !others.contains(name));
        let free: BTreeSet<NodeName> = free.cloned().collect();
        let nodes = match others.is_empty() {
            // Leave the other half for the next plan.
            true => free.into_iter().take(state.nodes.len() / 2).collect(),
            false if free.is_empty() => return None,
            false => free,
        };
        Some(Command::CreatePlan(Spec {
            release: Some(self.setting.asked[0].clone()),
            drain_ms: None,
            nodes: Some(nodes),
            // The teams may use different disruption budgets.
            strategy: Strategy {
                max_unavailable: chance.between(1, strategy.max_unavailable.into()) as u32,
                ..strategy.clone()
            },
            data: Default::default(),
        }))
    }

    /// Submits a member's approval of a state snapshot to the current leader.
    pub fn approve_snapshot(&mut self, id: MemberId, snapshot: SnapshotId, found: Digest) {
        let Some(leader) = self.log.leader.filter(|leader| self.is_awake(*leader)) else {
            return;
        };
        let node = self.member(id).name.clone();
        let command = Command::ApproveSnapshot(ApproveSnapshot {
            snapshot,
            node,
            found,
            signed: None,
        });
        self.append(leader, Principal::Member { member: id }, None, command);
    }

    /// Reports a database backup if a state snapshot is waiting for one. The backup takes a few log
    /// entries, and fails while the database is unhealthy.
    pub fn back_up_database(&mut self, id: MemberId) {
        let member = self.member(id);
        let node = member.name.clone();
        let due = member
            .state
            .snapshots
            .open()
            .find(|known| known.awaits_backup_of(&node));
        let Some(snapshot) = due
            .map(|known| known.id)
            .filter(|_| Random::new(self.now).percent(50))
        else {
            return;
        };
        let made = if member.host.is_healthy(self.now) {
            Ok(format!("form-{}", member.host.form))
        } else {
            Err("no answer".to_owned())
        };
        if let Some(leader) = self.log.leader.filter(|leader| self.is_awake(*leader)) {
            let command = NoteBackup {
                snapshot,
                node,
                made,
            }
            .into();
            self.append(leader, Principal::Member { member: id }, None, command);
        }
    }

    /// Prunes the journal as if it had been exported up to the newest state snapshot.
    fn prune(&mut self) {
        let taken = self.oracle.state.snapshots.values().rev();
        let mut chains = taken.filter_map(|snapshot| match snapshot.status {
            snapshots::Status::Committed { chain, .. } => Some(chain),
            _ => None,
        });
        if let Some(chain) = chains.next() {
            let command = Command::PruneJournal(PruneJournal { chain });
            self.says("prune the journal", command);
        }
    }

    fn trust(&mut self) {
        let repository = Repository {
            url: "http://origin/releases".to_owned(),
            product: "aegis-server".to_owned(),
            root: "{}".to_owned(),
            metadata: Metadata {
                versions: signed(3),
                ..Metadata::default()
            },
            window: None,
            cohorts: BTreeSet::new(),
        };
        let command = Command::TrustRepository(TrustRepository { repository });
        self.says("trust a repository", command);
    }

    /// Submits outdated repository metadata, as from a lagging mirror or an old local copy.
    fn show(&mut self, version: u64) {
        let metadata = Metadata {
            versions: signed(version),
            ..Metadata::default()
        };
        let command = Command::KeepMetadata(KeepMetadata { metadata });
        self.says("show older metadata", command);
    }

    fn revoke(&mut self, release: &Release, version: u64) {
        let revocation = Revocation {
            version: release.version.to_string(),
            reason: "it loses writes".to_owned(),
        };
        let metadata = Metadata {
            versions: signed(version),
            revoked: [(release.sha256, revocation)].into(),
            ..Metadata::default()
        };
        let command = Command::KeepMetadata(KeepMetadata { metadata });
        self.says("revoke", command);
    }
}

const fn signed(version: u64) -> Versions {
    Versions {
        root: 1,
        timestamp: version,
        snapshot: version,
        targets: version,
    }
}
