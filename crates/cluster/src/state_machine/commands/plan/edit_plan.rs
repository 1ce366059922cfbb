//! Edits the timeouts of a plan that has not ended, or corrects the URL or digest of its release.
//!
//! New timeouts also apply to nodes that are in progress, through their intents. A new source
//! restarts staging, the step in which hosts fetch and verify the release.

use std::collections::BTreeSet;

use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::limits::EDITS_KEPT;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::edit::Edit;
use aegis_updates_model::plans::origins::archive_digest;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Release;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::plan_start::stage;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{bump_revision, wrong_status};
use crate::state_machine::validation::{check_url, check_window};
use crate::state_machine::{approvals, quarantine};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditPlan {
    pub plan: PlanId,
    pub deadlines: Deadlines,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
    /// If set, the edit is rejected unless the plan is still at this revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The waits that the operator set to their default value. No host skips them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_waits: BTreeSet<BalancerWait>,
}

/// The URL of a release and its expected digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub url: String,
    pub sha256: Digest,
}

impl Apply for EditPlan {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (id, deadlines) = (self.plan, &self.deadlines);
        let plan = state.plan(id)?;
        if plan.status.is_final() {
            return Err(wrong_status(id, &plan.status, "be edited"));
        }
        let mut changes = plan.strategy.deadlines.changes(deadlines);
        let newly_kept = self.kept_waits.difference(&plan.kept_waits);
        changes.extend(newly_kept.map(|wait| format!("{} is never skipped", wait.field())));
        let new_release = self.corrected_release(plan)?;
        if changes.is_empty() && new_release.is_none() {
            return Ok(Reply::Unchanged);
        }
        if let Some(given) = self.revision.filter(|given| *given != plan.revision) {
            return Err(Refusal::RevisionMismatch {
                plan: id,
                current: plan.revision,
                given,
            });
        }
        // Validate the new timeouts against the update window, then the new source.
        let mut strategy = plan.strategy.clone();
        strategy.deadlines = deadlines.clone();
        check_window(&strategy)?;
        let mut is_different_file = false;
        if let Some((old, new)) = plan.release.as_ref().zip(new_release.as_ref()) {
            check_url(state, &new.url)?;
            is_different_file =
                new.sha256 != old.sha256 || archive_digest(&new.url) != archive_digest(&old.url);
            if is_different_file {
                check_file_change(state, context, plan, new)?;
            }
            changes.extend(describe_source_changes(old, new));
        }

        // Apply the edit, and add it to the plan's history.
        let (by, wall_ms) = (state.name_of(context.actor), state.head.clock.wall_ms);
        let plan = state.plan_mut(id)?;
        plan.strategy = strategy;
        plan.kept_waits.extend(&self.kept_waits);
        // The editor becomes the creator. Otherwise an approver could put their own file into
        // another operator's plan and then approve it.
        if is_different_file {
            plan.creator.clone_from(&by);
        }
        if plan.edits.len() == EDITS_KEPT {
            plan.edits.remove(0);
        }
        plan.edits.push(Edit {
            revision: plan.revision + 1,
            by,
            reason: context.reason.map(str::to_owned),
            wall_ms,
            changes: changes.clone(),
        });
        update_intent_deadlines(state, id, deadlines);
        if let Some(release) = new_release {
            state.plan_mut(id)?.release = Some(release);
            restart_staging(state, id)?;
        }
        context.facts.push(Fact::PlanEdited {
            plan: id,
            changes,
            other_file: is_different_file,
        });
        bump_revision(state, id)
    }
}

impl EditPlan {
    /// Returns the plan's release with the new source, or `None` if the release does not change.
    fn corrected_release(&self, plan: &Plan) -> Result<Option<Release>, Refusal> {
        let Some(Source { url, sha256 }) = self.source.clone() else {
            return Ok(None);
        };
        let old = plan.release.as_ref();
        let old = old.ok_or(Refusal::NothingFetched { plan: plan.id })?;
        let new = Release {
            url,
            sha256,
            ..old.clone()
        };
        Ok(Some(new).filter(|new| new != old))
    }
}

/// Checks that the plan can switch to a different file.
///
/// Only a pending plan can. Approvals are counted when a plan starts, so a later switch would
/// install a file that was never approved.
fn check_file_change(
    state: &State,
    context: &Context<'_>,
    plan: &Plan,
    release: &Release,
) -> Result<(), Refusal> {
    if plan.status != Status::Pending {
        return Err(Refusal::BegunWithOtherFile {
            plan: plan.id,
            version: release.version.to_string(),
        });
    }
    approvals::check_creator(state, context.actor, plan.requested_nodes.as_ref())?;
    quarantine::check(state, release)
}

/// Describes the changes to the URL and digest, for the edit history and the journal.
fn describe_source_changes(old: &Release, new: &Release) -> impl Iterator<Item = String> {
    let (from, to) = (redact_url(&old.url), redact_url(&new.url));
    let url = (old.url != new.url).then(|| format!("url {from} → {to}"));
    let (from, to) = (old.sha256.short(), new.sha256.short());
    let sha256 = (old.sha256 != new.sha256).then(|| format!("sha256 {from} → {to}"));
    url.into_iter().chain(sha256)
}

/// Copies the new timeouts into the plan's unfinished intents, which is where hosts read them.
fn update_intent_deadlines(state: &mut State, id: PlanId, deadlines: &Deadlines) {
    for node in state.nodes.values_mut() {
        let intent = node.intent.as_mut().filter(|intent| intent.plan == id);
        if let Some(intent) = intent.filter(|_| node.result.is_none()) {
            intent.deadlines = match intent.goal {
                Goal::Rollback { .. } => deadlines.for_rollback(),
                _ => deadlines.clone(),
            };
        }
    }
}

/// Restarts staging on every host that is still fetching the release, with a new intent and a full
/// timeout.
fn restart_staging(state: &mut State, id: PlanId) -> Result<(), Refusal> {
    let is_staging = |node: &&Node| {
        let intent = node.intent.as_ref().filter(|_| node.has_pending_intent());
        intent.is_some_and(|intent| intent.plan == id && matches!(intent.goal, Goal::Stage { .. }))
    };
    let fetching = state.nodes.values().filter(is_staging);
    let fetching: Vec<NodeName> = fetching.map(|node| node.name.clone()).collect();
    let run_ms = state.run_ms();
    for name in fetching {
        let plan = state.plan_mut(id)?;
        let entry = plan.nodes.get_mut(&name);
        // Leave out nodes that were skipped or have failed.
        let Some(progress) = entry.filter(|progress| progress.status.stage().is_ok()) else {
            continue;
        };
        (progress.since_run_ms, plan.progressed_run_ms) = (run_ms, run_ms);
        stage(state, id, &name)?;
    }
    Ok(())
}
