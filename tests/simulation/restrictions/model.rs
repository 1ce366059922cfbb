//! The restrictions in force, according to the manual. This file calls none of the product's rules.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{
    NODES, Name, Node, Release, Roll, RollbackPolicy, Scope, Setting, Started, Step, Version,
    Window,
};

/// Why a plan must not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ban {
    HardFork,
    FormatChange,
    Revoked,
    Superseded,
    Quarantined,
    Downgrade,
    Approvals,
    ScopeApprover,
    Window,
    Cohort,
    NotBefore,
    /// The release has had a plan, which an operator may have cancelled or rolled back.
    Tried,
    /// The same, in the cluster that wrote the restored backup.
    TriedBeforeRestore,
    NewerTried,
    UnconfirmedPolicy,
    ManualRollback,
    NotRevoked,
}

/// What the operators have configured and decided, which a backup must preserve.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    pub scopes: BTreeMap<Name, Scope>,
    pub window: Option<Window>,
    pub cohorts: BTreeSet<Name>,
    pub quarantined: BTreeSet<Version>,
    approvals: usize,
    tried: BTreeSet<Version>,
    tried_before_restore: BTreeSet<Version>,
    is_policy_unconfirmed: bool,
}

#[derive(Debug, Clone)]
pub struct Pending {
    pub roll: Roll,
    pub approved_by: BTreeSet<Name>,
}

#[derive(Debug, Clone, Default)]
pub struct Model {
    pub releases: BTreeMap<Version, Release>,
    pub cluster: Cluster,
    pub backups: Vec<Cluster>,
    pub pending: Option<Pending>,
    pub hour: u64,
    /// Whether the last plan that changed a node was an update.
    pub can_roll_back: bool,
    running: BTreeMap<Node, Version>,
    /// The nodes whose last change was an update in this cluster, with their previous release.
    updated: BTreeMap<Node, (Version, Roll)>,
}

impl Model {
    pub fn running(&self, node: Node) -> Version {
        self.running.get(&node).copied().unwrap_or(0)
    }

    /// Applies a step that the product accepted.
    pub fn apply(&mut self, step: &Step, started: Option<&Started>) {
        let cluster = &mut self.cluster;
        match step.clone() {
            Step::Publish(version, release) => drop(self.releases.insert(version, release)),
            Step::Revoke(version) => {
                self.releases.entry(version).or_default().revoked = true;
                cluster.quarantined.remove(&version);
            }
            Step::Supersede { version, by } => {
                self.releases.entry(version).or_default().superseded_by = Some(by);
            }
            Step::SetScope(name, scope) => drop(cluster.scopes.insert(name, scope)),
            Step::AddNode(name, node) => {
                cluster.scopes.entry(name).or_default().nodes.insert(node);
            }
            Step::RemoveNode(name, node) => {
                cluster.scopes.entry(name).or_default().nodes.remove(&node);
            }
            Step::RemoveScope(name) => drop(cluster.scopes.remove(name)),
            Step::SetPolicy(window, cohorts) => {
                cluster.window = window;
                cluster.cohorts = cohorts;
                cluster.is_policy_unconfirmed = false;
            }
            Step::SetApprovals(count) => cluster.approvals = count,
            Step::Quarantine(version) => drop(cluster.quarantined.insert(version)),
            Step::Unquarantine(version) => drop(cluster.quarantined.remove(&version)),
            Step::Create(request) => {
                cluster.tried.insert(request.version);
                self.pending = Some(Pending {
                    roll: self.with_own_flags(&request),
                    approved_by: BTreeSet::new(),
                });
            }
            Step::Approve(name) => {
                if let Some(pending) = &mut self.pending {
                    pending.approved_by.insert(name);
                }
            }
            Step::Execute | Step::Cancel => self.pending = None,
            Step::RollBack | Step::Decide => {}
            Step::WaitHours(hours) => self.hour += hours,
            Step::BackUp { is_older } => {
                let mut backup = cluster.clone();
                backup.tried_before_restore.append(&mut backup.tried);
                if is_older {
                    backup.tried_before_restore.clear();
                    backup.is_policy_unconfirmed = backup.window.is_some();
                }
                self.backups.push(backup);
            }
            Step::Restore {
                backup, own_scope, ..
            } => {
                *cluster = self.backups[backup].clone();
                cluster.scopes.extend(own_scope);
                cluster.quarantined.retain(|it| !self.releases[it].revoked);
                self.pending = None;
                self.can_roll_back = false;
                self.updated.clear();
            }
        }
        match started {
            Some(Started::Update(roll, _)) => {
                self.cluster.tried.insert(roll.version);
                for &node in &roll.nodes {
                    let previous = self.running.insert(node, roll.version).unwrap_or(0);
                    if previous != roll.version {
                        self.updated.insert(node, (previous, roll.clone()));
                        self.can_roll_back = true;
                    }
                }
            }
            Some(Started::Rollback { targets, .. }) => {
                self.running.extend(targets);
                self.updated.retain(|node, _| !targets.contains_key(node));
                self.can_roll_back = false;
            }
            None => {}
        }
    }

    /// Returns the settings that `step` must keep, or else name in the journal.
    pub fn settings_before(&self, step: &Step) -> BTreeSet<Setting> {
        let mut before = self.cluster.clone();
        let mut own = Cluster::default();
        match step {
            // A revocation takes the place of a quarantine.
            Step::Revoke(version) => drop(before.quarantined.remove(version)),
            Step::Restore {
                backup,
                own_approvals,
                own_scope,
            } => {
                before = self.backups[*backup].clone();
                before.quarantined.retain(|it| !self.releases[it].revoked);
                own.approvals = *own_approvals;
                own.scopes.extend(own_scope.clone());
            }
            _ => {}
        }
        &before.settings() | &own.settings()
    }

    /// Adds the flags with which the target itself is signed. An operator need not repeat those.
    pub fn with_own_flags(&self, request: &Roll) -> Roll {
        let release = &self.releases[&request.version];
        Roll {
            hard_fork: request.hard_fork || release.hard_fork,
            back_up_data: request.back_up_data || release.changes_format,
            ..request.clone()
        }
    }

    pub fn bans_on_creation(&self, request: &Roll) -> BTreeSet<Ban> {
        let is_superseded = self.releases[&request.version].superseded_by.is_some();
        let mut bans = self.bans_on_any_update(&self.with_own_flags(request));
        bans.extend(is_superseded.then_some(Ban::Superseded));
        bans
    }

    pub fn bans_on_manual_roll(&self, roll: &Roll, approved_by: &BTreeSet<Name>) -> BTreeSet<Ban> {
        let approvers = self.approvers(&roll.nodes);
        let own = select([
            (Ban::Approvals, approved_by.len() < self.cluster.approvals),
            (Ban::ScopeApprover, !approvers.is_subset(approved_by)),
        ]);
        &own | &self.bans_on_any_update(roll)
    }

    pub fn bans_on_automatic_roll(&self, version: Version) -> BTreeSet<Ban> {
        let cluster = &self.cluster;
        let release = &self.releases[&version];
        let roll = Roll {
            version,
            nodes: NODES.into(),
            back_up_data: release.changes_format,
            ..Roll::default()
        };
        let oldest = NODES.map(|node| self.running(node)).into_iter().min();
        let mut skipped = self.between(oldest.unwrap_or(0), version - 1);
        let newer = || self.releases.range(version + 1..).map(|(&it, _)| it);
        // The newest offer is no fallback, even if a withdrawn release above it was tried.
        let is_fallback = newer().any(|it| self.is_on_offer(it));
        let is_newer_tried = is_fallback && newer().any(|it| self.was_tried(it));
        let own = select([
            (Ban::HardFork, release.hard_fork),
            (Ban::FormatChange, skipped.any(|it| it.changes_format)),
            (Ban::Superseded, release.superseded_by.is_some()),
            (Ban::Window, !self.is_window_open()),
            (Ban::Cohort, !self.is_in_cohort(release)),
            (Ban::NotBefore, release.not_before > Some(self.hour)),
            (Ban::Tried, cluster.tried.contains(&version)),
            (
                Ban::TriedBeforeRestore,
                cluster.tried_before_restore.contains(&version),
            ),
            (Ban::NewerTried, is_newer_tried),
            (Ban::UnconfirmedPolicy, cluster.is_policy_unconfirmed),
        ]);
        &own | &self.bans_on_manual_roll(&roll, &BTreeSet::new())
    }

    /// Returns the release that the leader must roll now: the newest that is meant for this cluster
    /// at this time, unless it is banned.
    pub fn due(&self) -> Option<Version> {
        let mut versions = self.releases.keys().copied().rev();
        let is_ripe = |it: Version| self.releases[&it].not_before <= Some(self.hour);
        let newest = versions.find(|&it| self.is_on_offer(it) && is_ripe(it))?;
        (self.is_upgrade(newest) && self.bans_on_automatic_roll(newest).is_empty())
            .then_some(newest)
    }

    pub fn is_upgrade(&self, version: Version) -> bool {
        NODES.iter().any(|&node| self.running(node) < version)
    }

    pub fn bans_on_automatic_rollback(&self, node: Node, is_hard_fork: bool) -> BTreeSet<Ban> {
        let policy = self.rollback_policy(&[node].into());
        // The nodes of a hard fork return together, so the scope of another node can hasten it.
        let is_urgent = policy == Some(RollbackPolicy::Automatic)
            || (is_hard_fork && self.cluster.scopes.values().any(|it| it.rollback.is_some()));
        select([
            (Ban::NotRevoked, !self.is_revoked(self.running(node))),
            (Ban::ManualRollback, policy == Some(RollbackPolicy::Manual)),
            (Ban::Window, !is_urgent && !self.is_window_open()),
        ])
    }

    /// Returns a node that the leader must roll back now. A rollback that restores data, or that
    /// may lead to another revoked release, is left to an operator.
    pub fn due_for_rollback(&self) -> Option<Node> {
        let mut updated = self.updated.iter();
        let (&node, _) = updated.clone().find(|(node, (_, roll))| {
            let is_banned = |&node: &Node| !self.bans_on_automatic_rollback(node, false).is_empty();
            let has_banned_peer = roll.hard_fork && roll.nodes.iter().any(is_banned);
            !roll.back_up_data && !is_banned(node) && !has_banned_peer
        })?;
        let returns_to_revoked = updated.any(|(_, (previous, _))| self.is_revoked(*previous));
        (!returns_to_revoked).then_some(node)
    }

    pub fn is_revoked(&self, version: Version) -> bool {
        self.releases.get(&version).is_some_and(|it| it.revoked)
    }

    /// Returns the releases that only one of the two versions contains.
    pub fn between(&self, one: Version, other: Version) -> impl Iterator<Item = &Release> {
        let releases = self.releases.iter();
        releases.filter_map(move |(&it, release)| ((it <= one) != (it <= other)).then_some(release))
    }

    pub fn approvers(&self, nodes: &BTreeSet<Node>) -> BTreeSet<Name> {
        let scopes = self.scopes_of(nodes);
        scopes.flat_map(|it| it.approvers.clone()).collect()
    }

    /// If the scopes disagree, `Manual` applies.
    pub fn rollback_policy(&self, nodes: &BTreeSet<Node>) -> Option<RollbackPolicy> {
        self.scopes_of(nodes).filter_map(|it| it.rollback).max()
    }

    fn bans_on_any_update(&self, roll: &Roll) -> BTreeSet<Ban> {
        let running = || roll.nodes.iter().map(|&node| self.running(node));
        let passed = || running().flat_map(|from| self.between(from, roll.version));
        select([
            (
                Ban::HardFork,
                !roll.hard_fork && passed().any(|it| it.hard_fork),
            ),
            (
                Ban::FormatChange,
                !roll.back_up_data && passed().any(|it| it.changes_format),
            ),
            (Ban::Revoked, self.is_revoked(roll.version)),
            (
                Ban::Quarantined,
                self.cluster.quarantined.contains(&roll.version),
            ),
            (
                Ban::Downgrade,
                !roll.allow_downgrade && running().any(|it| it > roll.version),
            ),
        ])
    }

    fn scopes_of<'a>(&'a self, nodes: &'a BTreeSet<Node>) -> impl Iterator<Item = &'a Scope> {
        let scopes = self.cluster.scopes.values();
        scopes.filter(|scope| !scope.nodes.is_disjoint(nodes))
    }

    fn was_tried(&self, version: Version) -> bool {
        self.cluster.tried.contains(&version)
            || self.cluster.tried_before_restore.contains(&version)
    }

    fn is_on_offer(&self, version: Version) -> bool {
        let release = &self.releases[&version];
        !release.revoked && release.superseded_by.is_none() && self.is_in_cohort(release)
    }

    fn is_in_cohort(&self, release: &Release) -> bool {
        let cohorts = &self.cluster.cohorts;
        release.cohort.is_none_or(|it| cohorts.contains(it))
    }

    fn is_window_open(&self) -> bool {
        match self.cluster.window {
            None => false,
            Some(Window::Always) => true,
            Some(Window::Morning) => self.hour % 24 < 12,
            Some(Window::Afternoon) => self.hour % 24 >= 12,
        }
    }
}

impl Cluster {
    pub fn settings(&self) -> BTreeSet<Setting> {
        let mut settings = BTreeSet::new();
        for (&name, scope) in &self.scopes {
            for &node in &scope.nodes {
                let approvers = scope.approvers.iter();
                settings.extend(approvers.map(|it| Setting::ScopeApprover(name, node, it)));
                settings.extend(
                    scope
                        .rollback
                        .map(|it| Setting::ScopeRollback(name, node, it)),
                );
            }
        }
        settings.extend((1..=self.approvals).map(Setting::Approval));
        settings.extend(self.window.map(Setting::Window));
        settings.extend(self.cohorts.iter().copied().map(Setting::Cohort));
        settings.extend(self.quarantined.iter().copied().map(Setting::Quarantine));
        settings.extend(
            self.is_policy_unconfirmed
                .then_some(Setting::UnconfirmedPolicy),
        );
        settings
    }
}

fn select<const N: usize>(candidates: [(Ban, bool); N]) -> BTreeSet<Ban> {
    let candidates = candidates.into_iter();
    candidates
        .filter_map(|(ban, applies)| applies.then_some(ban))
        .collect()
}
