//! The simulation's own record of the commands that the cluster accepted, mostly from operators.
//!
//! Invariant checks that use this record do not depend on what the state machine remembers, so they
//! notice if it loses a hold, an override or an approval.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::commands::{Command, InvalidateCache};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId, ScopeName, SnapshotId};
use aegis_updates_model::base::limits::CLOCK_SKEW_MAX;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::spec::DrainExpiry;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::scopes::Scope;

use super::canary_nodes;
use super::previews::PreviewBasis;
use crate::simulation::oracle::Step;

/// What the accepted commands require of the cluster.
#[derive(Debug, Clone, Default)]
pub struct CommandHistory {
    /// The wall time at which each hold expires, by owner.
    pub holds: BTreeMap<String, u64>,
    /// The wall time of the previous entry, if the newest correction of the clock has set it back.
    pub set_back_wall_ms: Option<u64>,
    /// The gates (safety checks) that operators have overridden, by plan.
    pub overridden: BTreeSet<(PlanId, Gate)>,
    /// Plans that have had a grant.
    pub granted: BTreeSet<PlanId>,
    /// Plans that have allowed a host to restart its database, even if that node has since left the
    /// cluster.
    pub past_commit_point: BTreeSet<PlanId>,
    /// Plans whose point of no return the database has reported.
    pub reported_no_return: BTreeSet<PlanId>,
    /// Plans whose canary nodes have all been updated at some point.
    pub canaries_updated: BTreeSet<PlanId>,
    /// Plans that an operator resumed after their canary nodes were updated.
    pub canaries_confirmed: BTreeSet<PlanId>,
    /// For each plan that drains a node for a limited time: when the drain expires, and the index
    /// of the entry that set that time.
    pub drains: BTreeMap<PlanId, (DrainExpiry, u64)>,
    /// What each preview showed, by the digest that it returned.
    pub previews: BTreeMap<Digest, PreviewBasis>,
    pub tokens: BTreeMap<String, TokenHistory>,
    pub approvals_needed: usize,
    /// Named groups of nodes, by scope name.
    pub scopes: BTreeMap<ScopeName, Scope>,
    /// The author of each plan: the token that created it or last changed its release file.
    pub authors: BTreeMap<PlanId, String>,
    /// The strategy that the operator requested for each plan.
    pub strategies: BTreeMap<PlanId, Strategy>,
    /// The digest of the release that each update installs.
    pub release_digests: BTreeMap<PlanId, Digest>,
    /// Node labels. They are keyed by member, because a new node can reuse the name of a removed
    /// one.
    pub labels: BTreeMap<MemberId, BTreeMap<NodeName, NodeName>>,
    /// Each approval, as its plan, revision and approver.
    pub approvals: BTreeSet<(PlanId, u64, String)>,
    /// Cache invalidations, by log index.
    pub invalidations: BTreeMap<u64, InvalidateCache>,
    /// State snapshots that an operator aborted.
    pub aborted_snapshots: BTreeSet<SnapshotId>,
    /// Plans that roll back at an operator's request.
    pub requested_rollbacks: BTreeSet<PlanId>,
}

/// What the accepted commands say about one token.
#[derive(Debug, Clone, Default)]
pub struct TokenHistory {
    /// The token that created this one or last rotated it, and has therefore seen its secret.
    pub issued_by: String,
    pub hash: Option<Digest>,
    pub key: Option<Base64>,
    pub until_wall_ms: u64,
    pub revoked_by: Option<String>,
    /// Whether this token belongs to a replaced administrator, or was issued by one.
    pub is_ousted: bool,
}

impl TokenHistory {
    pub const fn is_revoked(&self) -> bool {
        self.is_ousted || self.revoked_by.is_some()
    }
}

impl CommandHistory {
    /// Follows a correction of the clock, which precedes the entry's command. Holds and tokens that
    /// had expired stay expired here, whatever the state says.
    pub fn record_clock_correction(&mut self, step: &Step<'_>) {
        let first_fact = step.facts.first().map(|record| &record.fact);
        let Some(&Fact::ClockCorrected {
            from_wall_ms,
            to_wall_ms,
        }) = first_fact
        else {
            return self.record_partial_correction(step);
        };
        self.set_back_wall_ms =
            (to_wall_ms < from_wall_ms).then_some(step.after.head.clock.wall_ms);
        let correct = |until_ms: &mut u64, stored_ms: Option<u64>| {
            if *until_ms <= from_wall_ms {
                *until_ms = 0;
            } else if let Some(stored_ms) = stored_ms {
                *until_ms = stored_ms;
            }
        };
        for (owner, until_ms) in &mut self.holds {
            let hold = step.after.head.holds.get(&format!("token {owner}"));
            correct(until_ms, hold.map(|hold| hold.until_wall_ms));
        }
        for (id, holder) in &mut self.tokens {
            let stored_ms = step.after.tokens.get(id).map(|token| token.expires_wall_ms);
            correct(&mut holder.until_wall_ms, stored_ms);
        }
    }

    /// After a setback, a forward jump may be a partial correction. It can extend an active hold by at
    /// most its length.
    fn record_partial_correction(&mut self, step: &Step<'_>) {
        let Some(previous_ms) = self.set_back_wall_ms else {
            return;
        };
        let wall_ms = step.after.head.clock.wall_ms;
        self.set_back_wall_ms = Some(wall_ms);
        let jump_ms = wall_ms.saturating_sub(previous_ms);
        if jump_ms <= CLOCK_SKEW_MAX.0 {
            return;
        }
        for (owner, until_ms) in &mut self.holds {
            let hold = step.after.head.holds.get(&format!("token {owner}"));
            if let Some(hold) = hold.filter(|_| *until_ms > previous_ms) {
                *until_ms = hold.until_wall_ms.clamp(*until_ms, *until_ms + jump_ms);
            }
        }
    }

    /// Records the entry if it was accepted. Call this after the checks that need the earlier
    /// history.
    pub fn record(&mut self, step: &Step<'_>) {
        let Ok(reply) = step.result else {
            return;
        };
        if matches!(step.actor, Principal::Token { .. }) && *reply != Reply::Unchanged {
            let operator_id = step.actor_id();
            self.record_plan_command(step, reply, &operator_id);
            self.record_cluster_command(step, operator_id);
        }
        if let Command::Grant(grant) = step.command {
            self.granted.insert(grant.plan);
        }
        if let Command::AcceptPermit(accept) = step.command
            && accept.permit.kind == PermitKind::Restart
        {
            let intent = step.after.nodes[&accept.node].intent.as_ref();
            self.past_commit_point
                .extend(intent.map(|intent| intent.plan));
        }
        if let Command::RecordNoReturn(record) = step.command {
            self.reported_no_return.insert(record.plan);
        }
        if !step.facts.is_empty() {
            let with_canaries_done = step.after.active_plans().filter(canary_nodes::all_updated);
            self.canaries_updated
                .extend(with_canaries_done.map(|plan| plan.id));
        }
    }

    /// Records an operator's command that concerns one plan. `actor_id` is the operator's token ID.
    fn record_plan_command(&mut self, step: &Step<'_>, reply: &Reply, actor_id: &str) {
        let head = &step.after.head;
        let expiry_after = |ms: u64| {
            // A drain expires by run time, or by wall time on a host that is cut off.
            let (run_ms, wall_ms) = (head.clock.run_ms + ms, head.clock.wall_ms + ms);
            (DrainExpiry { run_ms, wall_ms }, head.applied)
        };
        match (step.command, reply) {
            (Command::CreatePlan(spec), Reply::Plan { id, .. }) => {
                self.authors.insert(*id, actor_id.to_owned());
                self.strategies.insert(*id, spec.strategy.clone());
                let release = spec.release.as_ref();
                self.release_digests
                    .extend(release.map(|release| (*id, release.sha256)));
                self.drains
                    .extend(spec.drain_ms.map(|ms| (*id, expiry_after(ms))));
            }
            (Command::EditPlan(edit), _) => {
                if let Some(source) = &edit.source
                    && let Some(previous_digest) =
                        self.release_digests.insert(edit.plan, source.sha256)
                    && previous_digest != source.sha256
                {
                    self.authors.insert(edit.plan, actor_id.to_owned());
                }
            }
            (Command::UndrainNode(undrain), Reply::Plan { id, .. }) => {
                self.drains.insert(*id, expiry_after(undrain.after_ms));
            }
            (Command::ApprovePlan(approve), _) => {
                self.approvals
                    .insert((approve.plan, approve.revision, actor_id.to_owned()));
            }
            (Command::OverrideGate(command), _) if command.withdrawn => {
                self.overridden.remove(&(command.plan, command.gate));
            }
            (Command::OverrideGate(command), _) => {
                self.overridden.insert((command.plan, command.gate));
            }
            (Command::ResumePlan(resume), _) => {
                self.canaries_confirmed
                    .extend(self.canaries_updated.get(&resume.plan));
                if step.after.plans[&resume.plan].status == Status::RollingBack {
                    self.requested_rollbacks.insert(resume.plan);
                }
            }
            (Command::RollBackPlan(_) | Command::RestoreBackups(_), Reply::Plan { id, .. }) => {
                self.requested_rollbacks.insert(*id);
            }
            _ => {}
        }
    }

    /// Records an operator's command that concerns the whole cluster. `actor_id` is the operator's
    /// token ID.
    fn record_cluster_command(&mut self, step: &Step<'_>, actor_id: String) {
        let head = &step.after.head;
        match step.command {
            Command::HoldRolls(hold) => {
                self.holds
                    .insert(actor_id, head.clock.wall_ms + hold.ttl_ms);
            }
            Command::ReleaseHold(release) => {
                let owner = release.holder.clone().unwrap_or(actor_id);
                self.holds
                    .retain(|hold_owner, _| !release.all && *hold_owner != owner);
            }
            Command::LabelNode(command) => {
                let member = step.after.nodes[&command.node].member;
                let labels = self.labels.entry(member).or_default();
                for key in &command.remove {
                    labels.remove(key);
                }
                for label in command.set.clone() {
                    labels.insert(label.key, label.value);
                }
            }
            Command::RotateToken(token) => {
                let holder = self.tokens.entry(token.id.clone()).or_default();
                holder.hash = Some(token.hash);
                holder.until_wall_ms = head.clock.wall_ms + token.ttl_ms;
                if actor_id != token.id {
                    holder.issued_by = actor_id;
                }
            }
            Command::CreateToken(token) => {
                let holder = TokenHistory {
                    issued_by: actor_id,
                    hash: Some(token.hash),
                    key: token.key.clone(),
                    until_wall_ms: head.clock.wall_ms + token.ttl_ms,
                    ..TokenHistory::default()
                };
                self.tokens.insert(token.id.clone(), holder);
            }
            Command::RevokeToken(token) => {
                self.tokens.entry(token.id.clone()).or_default().revoked_by = Some(actor_id);
            }
            Command::ReplaceAdmin(replace) => {
                // Invalidate the old administrator's tokens, and undo that administrator's
                // revocations.
                for (id, holder) in &mut self.tokens {
                    holder.is_ousted |= *id == replace.old || holder.issued_by == replace.old;
                    holder
                        .revoked_by
                        .take_if(|actor_id| *actor_id == replace.old);
                }
            }
            Command::ChangeSettings(settings) => {
                self.approvals_needed = settings.approvals.unwrap_or(self.approvals_needed);
            }
            Command::PutScope(put) => {
                self.scopes
                    .insert(put.scope.name.clone(), put.scope.clone());
            }
            Command::DropScope(dropped) => {
                self.scopes.remove(&dropped.name);
            }
            Command::InvalidateCache(command) => {
                self.invalidations.insert(head.applied, command.clone());
            }
            Command::AbortSnapshot(abort) => {
                self.aborted_snapshots.insert(abort.snapshot);
            }
            _ => {}
        }
    }
}
