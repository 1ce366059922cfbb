//! An independent record of the commands that the cluster accepted, mostly from operators.
//!
//! Checks that use this record do not depend on what the state machine remembers, so they notice if
//! it loses a hold, an override or an approval.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::base64::Base64;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName, PlanId, SnapshotId};
use aegis_updates_core::fleet::intent::PermitKind;
use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::plans::spec::Until;
use aegis_updates_core::scopes::Scope;
use aegis_updates_core::state_machine::commands::{Command, InvalidateCache};
use aegis_updates_core::state_machine::state::Reply;

use super::canaries;
use super::previews::Picture;
use crate::simulation::oracle::Step;

/// What the accepted commands require of the cluster.
#[derive(Debug, Clone, Default)]
pub struct Orders {
    /// The wall time at which each hold expires, by owner.
    pub holds: BTreeMap<String, u64>,
    pub overridden: BTreeSet<(PlanId, Gate)>,
    /// Plans that have had a grant.
    pub begun: BTreeSet<PlanId>,
    /// Plans that have had a restart permit, even if that node has since left the cluster.
    pub crossed: BTreeSet<PlanId>,
    /// Plans whose canary nodes have all been updated at some point.
    pub shown: BTreeSet<PlanId>,
    /// Plans that an operator resumed after their canary nodes were updated.
    pub passed: BTreeSet<PlanId>,
    /// The end of each drain, with the index of the entry that set it.
    pub drains: BTreeMap<PlanId, (Until, u64)>,
    /// What each preview showed, by the digest that it returned.
    pub previews: BTreeMap<Digest, Picture>,
    pub tokens: BTreeMap<String, Holder>,
    pub approvals_needed: usize,
    pub scopes: BTreeMap<NodeName, Scope>,
    /// The author of each plan: the token that created it or last changed its release file.
    pub makers: BTreeMap<PlanId, String>,
    /// The digest of the release that each update installs.
    pub files: BTreeMap<PlanId, Digest>,
    /// Node labels. They are keyed by member, because a new node can reuse the name of a removed
    /// one.
    pub labels: BTreeMap<MemberId, BTreeMap<NodeName, NodeName>>,
    /// Each approval, as its plan, revision and approver.
    pub approvals: BTreeSet<(PlanId, u64, String)>,
    /// Cache invalidations, by log index.
    pub invalidations: BTreeMap<u64, InvalidateCache>,
    /// State snapshots that an operator aborted.
    pub aborted: BTreeSet<SnapshotId>,
    /// Plans that roll back at an operator's request.
    pub ways_back: BTreeSet<PlanId>,
}

/// What the accepted commands say about one token.
#[derive(Debug, Clone, Default)]
pub struct Holder {
    /// The token that created this one or last rotated it, and has therefore seen its secret.
    pub made_by: String,
    pub hash: Option<Digest>,
    pub key: Option<Base64>,
    pub until_wall_ms: u64,
    pub revoked_by: Option<String>,
    /// Whether this token belongs to a replaced administrator, or was issued by one.
    pub is_out: bool,
}

impl Holder {
    pub const fn has_ended(&self) -> bool {
        self.is_out || self.revoked_by.is_some()
    }
}

impl Orders {
    /// Records the entry if it was accepted. Call this after the checks that need the earlier
    /// history.
    pub fn take(&mut self, step: &Step<'_>) {
        let Ok(reply) = step.result else {
            return;
        };
        if matches!(step.actor, Principal::Token { .. }) && *reply != Reply::Unchanged {
            let by = step.by();
            self.of_plans(step, reply, &by);
            self.of_the_cluster(step, by);
        }
        if let Command::Grant(grant) = step.command {
            self.begun.insert(grant.plan);
        }
        if let Command::AcceptPermit(accept) = step.command
            && accept.permit.kind == PermitKind::Restart
        {
            let intent = step.after.nodes[&accept.node].intent.as_ref();
            self.crossed.extend(intent.map(|intent| intent.plan));
        }
        if !step.facts.is_empty() {
            let shown = step.after.live_plans().filter(canaries::are_updated);
            self.shown.extend(shown.map(|plan| plan.id));
        }
    }

    fn of_plans(&mut self, step: &Step<'_>, reply: &Reply, by: &str) {
        let head = &step.after.head;
        let ends_in = |ms: u64| {
            let (run_ms, wall_ms) = (head.clock.run_ms + ms, head.clock.wall_ms + ms);
            (Until { run_ms, wall_ms }, head.applied)
        };
        match (step.command, reply) {
            (Command::CreatePlan(spec), Reply::Plan { id, .. }) => {
                self.makers.insert(*id, by.to_owned());
                let release = spec.release.as_ref();
                self.files
                    .extend(release.map(|release| (*id, release.sha256)));
                self.drains
                    .extend(spec.drain_ms.map(|ms| (*id, ends_in(ms))));
            }
            (Command::EditPlan(edit), _) => {
                if let Some(source) = &edit.source
                    && let Some(was) = self.files.insert(edit.plan, source.sha256)
                    && was != source.sha256
                {
                    self.makers.insert(edit.plan, by.to_owned());
                }
            }
            (Command::UndrainNode(undrain), Reply::Plan { id, .. }) => {
                self.drains.insert(*id, ends_in(undrain.after_ms));
            }
            (Command::ApprovePlan(approve), _) => {
                self.approvals
                    .insert((approve.plan, approve.revision, by.to_owned()));
            }
            (Command::OverrideGate(said), _) if said.withdrawn => {
                self.overridden.remove(&(said.plan, said.gate));
            }
            (Command::OverrideGate(said), _) => {
                self.overridden.insert((said.plan, said.gate));
            }
            (Command::ResumePlan(resume), _) => {
                self.passed.extend(self.shown.get(&resume.plan));
                if step.after.plans[&resume.plan].status == Status::RollingBack {
                    self.ways_back.insert(resume.plan);
                }
            }
            (Command::RollBackPlan(_) | Command::RestoreBackups(_), Reply::Plan { id, .. }) => {
                self.ways_back.insert(*id);
            }
            _ => {}
        }
    }

    fn of_the_cluster(&mut self, step: &Step<'_>, by: String) {
        let head = &step.after.head;
        match step.command {
            Command::HoldRolls(hold) => {
                self.holds.insert(by, head.clock.wall_ms + hold.ttl_ms);
            }
            Command::ReleaseHold(release) => {
                let whose = release.of.clone().unwrap_or(by);
                self.holds.retain(|of, _| !release.all && *of != whose);
            }
            Command::LabelNode(said) => {
                let member = step.after.nodes[&said.node].member;
                let labels = self.labels.entry(member).or_default();
                for key in &said.remove {
                    labels.remove(key);
                }
                for label in said.set.clone() {
                    labels.insert(label.key, label.value);
                }
            }
            Command::RotateToken(token) => {
                let holder = self.tokens.entry(token.id.clone()).or_default();
                holder.hash = Some(token.hash);
                holder.until_wall_ms = head.clock.wall_ms + token.ttl_ms;
                if by != token.id {
                    holder.made_by = by;
                }
            }
            Command::CreateToken(token) => {
                let holder = Holder {
                    made_by: by,
                    hash: Some(token.hash),
                    key: token.key.clone(),
                    until_wall_ms: head.clock.wall_ms + token.ttl_ms,
                    ..Holder::default()
                };
                self.tokens.insert(token.id.clone(), holder);
            }
            Command::RevokeToken(token) => {
                self.tokens.entry(token.id.clone()).or_default().revoked_by = Some(by);
            }
            Command::ReplaceAdmin(replace) => {
                for (id, holder) in &mut self.tokens {
                    holder.is_out |= *id == replace.old || holder.made_by == replace.old;
                    holder.revoked_by.take_if(|by| *by == replace.old);
                }
            }
            Command::ChangeSettings(settings) => {
                self.approvals_needed = settings.approvals.unwrap_or(self.approvals_needed);
            }
            Command::KeepScope(kept) => {
                self.scopes
                    .insert(kept.scope.name.clone(), kept.scope.clone());
            }
            Command::DropScope(dropped) => {
                self.scopes.remove(&dropped.name);
            }
            Command::InvalidateCache(said) => {
                self.invalidations.insert(head.applied, said.clone());
            }
            Command::AbortSnapshot(abort) => {
                self.aborted.insert(abort.snapshot);
            }
            _ => {}
        }
    }
}
