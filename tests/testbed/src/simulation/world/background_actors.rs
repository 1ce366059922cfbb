//! Models background activity in the simulated cluster (`World`): a release publisher, an approver,
//! a second team, cache invalidations, pruning of the journal, and state snapshots with their
//! database backups.
//!
//! These actors seed their own generators from the current time. They therefore do not affect a
//! seed's other random draws until one of them acts.

use std::collections::BTreeSet;

use aegis_updates_cluster::snapshots;
use aegis_updates_cluster::state_machine::approvals;
use aegis_updates_cluster::state_machine::commands::{
    AdvanceEpoch, ApproveSnapshot, ChangeSettings, Command, ExecutePlan, InvalidateCache,
    ProposeSnapshot, PruneJournal, RecordBackup, TrustRepository, UpdateMetadata,
};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, SnapshotId};
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::releases::quarantine::Revocation;
use aegis_updates_model::releases::repository::{Metadata, Repository, Versions};

use super::World;
use super::approvers::APPROVER;
use crate::simulation::random::Random;

impl World {
    /// Takes at most one random action. Does nothing unless the seed has an intervening operator.
    pub fn step_background_actors(&mut self) {
        if !self.config.operator_intervenes {
            return;
        }
        let mut random = Random::new(self.now);
        let state = &self.oracle.state;
        let pending = state
            .plans
            .open()
            .find(|plan| plan.status == Status::Pending);
        let approvals_needed = approvals::required_count(state);
        let repository = state.repositories.get(&());
        let metadata_version = repository.map(|repository| repository.metadata.versions.targets);
        if let Some(command) = self.second_team_command() {
            return self.submit("a second team", command);
        }
        // Choose by the active plan, the pending plan and the version of the repository's metadata.
        match (
            state.active_plan().cloned(),
            pending.cloned(),
            metadata_version,
        ) {
            (None, Some(plan), _) if approvals_needed > 0 && random.percent(60) => {
                self.approve(APPROVER, &plan)
            }
            (None, _, _) if approvals_needed == 0 && random.percent(2) => self.enable_approvals(),
            (None, _, None) if random.percent(4) => self.trust_repository(),
            (Some(plan), _, Some(metadata_version)) if random.percent(2) => {
                if let Some(release) = &plan.release {
                    self.revoke(release, metadata_version + 1);
                }
            }
            (_, _, Some(metadata_version)) if random.percent(10) => {
                self.submit_old_metadata(metadata_version - 1)
            }
            (_, _, _) if random.percent(2) => {
                let keys = vec![format!("row {}", random.between(1, 3))];
                let epoch = random.between(1, 9);
                let command = Command::InvalidateCache(InvalidateCache { keys, epoch });
                self.submit("invalidate", command);
            }
            (_, _, _) if random.percent(3) => self.prune_journal(),
            (_, _, _) if random.percent(3) => self.propose_snapshot(),
            // An operator may advance the identity epoch, a cluster-wide counter, during a hard
            // fork.
            (_, _, _) if self.config.strategy.hard_fork && random.percent(10) => {
                let from = self.oracle.state.head.identity_epoch;
                self.submit("advance the epoch", AdvanceEpoch { from }.into());
            }
            _ => {}
        }
    }

    /// Sometimes returns a command from a second team that shares the cluster. Each team updates
    /// its own nodes, possibly at the same time.
    fn second_team_command(&self) -> Option<Command> {
        let mut random = Random::new(self.now + 1);
        let state = &self.oracle.state;
        let strategy = &self.config.strategy;
        if strategy.hard_fork || state.nodes.len() < 3 || !random.percent(12) {
            return None;
        }
        // Execute the team's pending plan, if there is one.
        let is_pending =
            |plan: &&Plan| plan.status == Status::Pending && plan.requested_nodes.is_some();
        if let Some(pending) = state.plans.open().find(is_pending) {
            let (plan, revision) = (pending.id, None);
            return Some(Command::ExecutePlan(ExecutePlan {
                plan,
                revision,
                preview_digest: None,
            }));
        }
        // Otherwise create a plan for nodes that no active plan includes.
        let busy_nodes = state.active_plans().flat_map(|plan| plan.nodes.keys());
        let busy_nodes: Vec<&NodeName> = busy_nodes.collect();
        let free = state.nodes.keys().filter(|name| !busy_nodes.contains(name));
        let free: BTreeSet<NodeName> = free.cloned().collect();
        let nodes = match busy_nodes.is_empty() {
            // Leave the other half for the next plan.
            true => free.into_iter().take(state.nodes.len() / 2).collect(),
            false if free.is_empty() => return None,
            false => free,
        };
        Some(Command::CreatePlan(Spec {
            release: Some(self.config.releases[0].clone()),
            drain_ms: None,
            nodes: Some(nodes),
            // The teams may use different disruption budgets.
            strategy: Strategy {
                max_unavailable: random.between(1, strategy.max_unavailable.into()) as u32,
                ..strategy.clone()
            },
            data: Default::default(),
            kept_waits: Default::default(),
        }))
    }

    /// Proposes a state snapshot. From the second one on, every voter must approve, unless the plan
    /// depends on a snapshot: a lost voter would then pause it forever.
    fn propose_snapshot(&mut self) {
        let head = &self.oracle.state.head;
        if head.snapshots_proposed > 0 && !self.config.strategy.snapshot {
            let settings = ChangeSettings {
                snapshot_approvals: Some(head.membership.voters.len()),
                ..ChangeSettings::default()
            };
            self.submit("require every voter's approval", settings.into());
        }
        self.submit("propose a snapshot", ProposeSnapshot::default().into());
    }

    /// Submits a member's approval of a state snapshot to the current leader.
    pub fn approve_snapshot(
        &mut self,
        id: MemberId,
        snapshot: SnapshotId,
        computed_digest: Digest,
    ) {
        let Some(leader) = self.log.leader.filter(|leader| self.is_awake(*leader)) else {
            return;
        };
        let node = self.member(id).name.clone();
        let command = Command::ApproveSnapshot(ApproveSnapshot {
            snapshot,
            node,
            digest: computed_digest,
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
            .find(|open_snapshot| open_snapshot.awaits_backup_of(&node));
        let Some(snapshot) = due
            .map(|open_snapshot| open_snapshot.id)
            .filter(|_| Random::new(self.now).percent(50))
        else {
            return;
        };
        let backup_result = if member.host.is_healthy(self.now) {
            // The backup's name encodes its data format, which a restore reads back.
            Ok(format!("form-{}", member.host.data_format))
        } else {
            Err("no answer".to_owned())
        };
        if let Some(leader) = self.log.leader.filter(|leader| self.is_awake(*leader)) {
            let command = RecordBackup {
                snapshot,
                node,
                result: backup_result,
            }
            .into();
            self.append(leader, Principal::Member { member: id }, None, command);
        }
    }

    /// Prunes the journal as if it had been exported up to the newest state snapshot.
    fn prune_journal(&mut self) {
        let snapshots_newest_first = self.oracle.state.snapshots.values().rev();
        let mut chains = snapshots_newest_first.filter_map(|snapshot| match snapshot.status {
            snapshots::Status::Committed { chain, .. } => Some(chain),
            _ => None,
        });
        if let Some(chain) = chains.next() {
            let command = Command::PruneJournal(PruneJournal {
                chain,
                through: None,
            });
            self.submit("prune the journal", command);
        }
    }

    fn trust_repository(&mut self) {
        let repository = Repository {
            url: "http://origin/releases".to_owned(),
            product: "aegis-server".to_owned(),
            root: "{}".to_owned(),
            metadata: Metadata {
                versions: metadata_versions(3),
                ..Metadata::default()
            },
            window: None,
            cohorts: BTreeSet::new(),
        };
        let command = Command::TrustRepository(TrustRepository { repository });
        self.submit("trust a repository", command);
    }

    /// Submits outdated repository metadata, as from a lagging mirror or an old local copy.
    fn submit_old_metadata(&mut self, version: u64) {
        let metadata = Metadata {
            versions: metadata_versions(version),
            ..Metadata::default()
        };
        let command = Command::UpdateMetadata(UpdateMetadata { metadata });
        self.submit("submit old metadata", command);
    }

    /// Publishes repository metadata at `version` that revokes `release`.
    fn revoke(&mut self, release: &Release, version: u64) {
        let revocation = Revocation {
            version: release.version.to_string(),
            reason: "it loses writes".to_owned(),
        };
        let metadata = Metadata {
            versions: metadata_versions(version),
            revoked: [(release.sha256, revocation)].into(),
            ..Metadata::default()
        };
        let command = Command::UpdateMetadata(UpdateMetadata { metadata });
        self.submit("revoke", command);
    }
}

const fn metadata_versions(version: u64) -> Versions {
    Versions {
        root: 1,
        timestamp: version,
        snapshot: version,
        targets: version,
    }
}
