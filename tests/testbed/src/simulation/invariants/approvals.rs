//! Checks invariant I16 on each log entry of the simulation: an update starts only with the
//! required approvals. They must come from distinct keys and valid tokens, be for the plan's exact
//! revision, and exclude the plan's author.
//!
//! If the plan touches a scope that names approvers, each of them except the author must approve,
//! and no one else can. Replacing an administrator needs signatures from more than half of the
//! approvers, not counting that administrator or tokens that they issued.

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::commands::{Command, ReplaceAdmin};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::plans::plan::Plan;

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;
use crate::simulation::world::keys;

pub fn check(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let state = step.after;
    match (step.command, step.result) {
        (Command::ExecutePlan(_) | Command::RollNewest(_), Ok(Reply::Plan { id, .. })) => {
            check_approved(history, &state.plans[id], state.head.clock.wall_ms)
        }
        (Command::ApprovePlan(approve), Ok(Reply::Done)) => {
            check_approver(history, &state.plans[&approve.plan], &step.actor_id())
        }
        (Command::ReplaceAdmin(replace), Ok(_)) => check_admin_replacement(step, history, replace),
        _ => Ok(()),
    }
}

/// Checks that a plan that starts at `wall_ms` has all the approvals that it needs.
pub fn check_approved(history: &CommandHistory, plan: &Plan, wall_ms: u64) -> Result<(), String> {
    // Only a plan that installs a release needs approval.
    if !plan.is_update() {
        return Ok(());
    }
    let author = history.authors.get(&plan.id);
    let valid_approvals = history.tokens.iter().filter(|(id, holder)| {
        let given = (plan.id, plan.revision, (*id).clone());
        let is_valid = !holder.is_revoked() && wall_ms < holder.until_wall_ms;
        is_valid && author != Some(id) && history.approvals.contains(&given)
    });
    let (approver_ids, keys): (BTreeSet<_>, BTreeSet<_>) =
        valid_approvals.map(|(id, entry)| (id, &entry.key)).unzip();
    let (given, needed) = (keys.len(), history.approvals_needed);
    if given < needed {
        return Err(format!(
            "{} started with {given} of {needed} approvals",
            plan.id
        ));
    }
    let mut required_approvers = scope_approvers(history, plan).into_iter();
    let missing = required_approvers.find(|id| !approver_ids.contains(id) && author != Some(id));
    missing.map_or(Ok(()), |missing| {
        Err(format!("{} started without {missing}'s approval", plan.id))
    })
}

/// Checks that the token `by` is allowed to approve the plan.
pub fn check_approver(history: &CommandHistory, plan: &Plan, by: &String) -> Result<(), String> {
    let allowed_approvers = scope_approvers(history, plan);
    if history.authors.get(&plan.id) == Some(by) {
        return Err(format!("{by} approved {}, but is its author", plan.id));
    }
    if allowed_approvers.is_empty() || allowed_approvers.contains(by) {
        Ok(())
    } else {
        Err(format!(
            "{by} approved {}, but is not an approver of its scopes",
            plan.id
        ))
    }
}

/// Returns the approvers of every scope that shares a node with the plan.
fn scope_approvers<'a>(history: &'a CommandHistory, plan: &Plan) -> BTreeSet<&'a String> {
    let is_selected = |name| {
        plan.requested_nodes
            .as_ref()
            .is_none_or(|entry| entry.contains(name))
    };
    let scopes = history.scopes.values();
    let touched = scopes.filter(|scope| scope.nodes.iter().any(is_selected));
    touched.flat_map(|scope| &scope.approvers).collect()
}

/// Checks that a majority of the eligible approvers signed the replacement of an administrator.
/// Revocations by that administrator are ignored.
fn check_admin_replacement(
    step: &Step<'_>,
    history: &CommandHistory,
    replace: &ReplaceAdmin,
) -> Result<(), String> {
    let old = &replace.old;
    let eligible = history.tokens.iter().filter(|(id, holder)| {
        let belongs_to_old = *id == old || holder.issued_by == *old;
        let is_revoked = holder.revoked_by.as_ref().is_some_and(|by| by != old);
        let is_unexpired = step.after.head.clock.wall_ms < holder.until_wall_ms;
        holder.key.is_some() && is_unexpired && !(belongs_to_old || is_revoked || holder.is_ousted)
    });
    let eligible_ids: Vec<&String> = eligible.map(|(id, _)| id).collect();
    let text = keys::replacement_statement(step.before.unwrap_or(step.after), old, &replace.new);
    let signed = eligible_ids.iter().map(|id| keys::signature(id, &text));
    let signed =
        signed.filter(|expected_signature| replace.signatures.contains(expected_signature));
    match signed.count() {
        signed if 2 * signed > eligible_ids.len() => Ok(()),
        signed => Err(format!(
            "{old} was replaced with only {signed} signatures from {eligible_ids:?}"
        )),
    }
}
