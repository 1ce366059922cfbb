//! I16: an update starts only with the required approvals. They must come from distinct keys and
//! valid tokens, be for the plan's exact revision, and exclude the plan's author.
//!
//! If the plan touches a scope (a group of nodes) that names approvers, each of them must approve
//! and no one else can. Replacing an administrator needs signatures from more than half of the
//! approvers, not counting those whose tokens that administrator created.

use std::collections::BTreeSet;

use aegis_updates_core::plans::plan::Plan;
use aegis_updates_core::state_machine::commands::{Command, ReplaceAdmin};
use aegis_updates_core::state_machine::state::Reply;

use super::orders::Orders;
use crate::simulation::oracle::Step;
use crate::simulation::world::keys;

pub fn judge(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let state = step.after;
    match (step.command, step.result) {
        (Command::ExecutePlan(_) | Command::RollNewest(_), Ok(Reply::Plan { id, .. })) => {
            approved(orders, &state.plans[id], state.head.clock.wall_ms)
        }
        (Command::ApprovePlan(approve), Ok(Reply::Done)) => {
            may_approve(orders, &state.plans[&approve.plan], &step.by())
        }
        (Command::ReplaceAdmin(replace), Ok(_)) => replaced(step, orders, replace),
        _ => Ok(()),
    }
}

/// Checks that a plan that starts at `wall_ms` has all the approvals that it needs.
pub fn approved(orders: &Orders, plan: &Plan, wall_ms: u64) -> Result<(), String> {
    // Only a plan that installs a release needs approval.
    if !plan.is_update() {
        return Ok(());
    }
    let maker = orders.makers.get(&plan.id);
    let counts = orders.tokens.iter().filter(|(id, holder)| {
        let given = (plan.id, plan.revision, (*id).clone());
        let is_good = !holder.has_ended() && wall_ms < holder.until_wall_ms;
        is_good && maker != Some(id) && orders.approvals.contains(&given)
    });
    let (by, keys): (BTreeSet<_>, BTreeSet<_>) = counts.map(|(id, of)| (id, &of.key)).unzip();
    let (given, needed) = (keys.len(), orders.approvals_needed);
    if given < needed {
        return Err(format!(
            "{} began with {given} of {needed} approvals",
            plan.id
        ));
    }
    let mut participants = participants(orders, plan).into_iter();
    let missing = participants.find(|id| !by.contains(id) && maker != Some(id));
    missing.map_or(Ok(()), |missing| {
        Err(format!("{} began without {missing}'s approval", plan.id))
    })
}

/// Checks that the token `by` is allowed to approve the plan.
pub fn may_approve(orders: &Orders, plan: &Plan, by: &String) -> Result<(), String> {
    let participants = participants(orders, plan);
    if orders.makers.get(&plan.id) == Some(by) {
        return Err(format!("{by} approved {}, but is its author", plan.id));
    }
    if participants.is_empty() || participants.contains(by) {
        Ok(())
    } else {
        Err(format!(
            "{by} approved {}, but is not an approver of its scopes",
            plan.id
        ))
    }
}

/// Returns the approvers of every scope that shares a node with the plan.
fn participants<'a>(orders: &'a Orders, plan: &Plan) -> BTreeSet<&'a String> {
    let is_asked = |name| plan.asked_nodes.as_ref().is_none_or(|of| of.contains(name));
    let scopes = orders.scopes.values();
    let touched = scopes.filter(|scope| scope.nodes.iter().any(is_asked));
    touched.flat_map(|scope| &scope.approvers).collect()
}

/// Checks that a majority of the eligible approvers signed the replacement of an administrator.
/// Revocations by that administrator are ignored.
fn replaced(step: &Step<'_>, orders: &Orders, replace: &ReplaceAdmin) -> Result<(), String> {
    let old = &replace.old;
    let has_a_say = orders.tokens.iter().filter(|(id, holder)| {
        let is_hers = *id == old || holder.made_by == *old;
        let is_revoked = holder.revoked_by.as_ref().is_some_and(|by| by != old);
        let is_young = step.after.head.clock.wall_ms < holder.until_wall_ms;
        holder.key.is_some() && is_young && !(is_hers || is_revoked || holder.is_out)
    });
    let all: Vec<&String> = has_a_say.map(|(id, _)| id).collect();
    let text = keys::replacement(step.before.unwrap_or(step.after), old, &replace.new);
    let signed = all.iter().map(|id| keys::signature(id, &text));
    let signed = signed.filter(|one| replace.signatures.contains(one));
    match signed.count() {
        signed if 2 * signed > all.len() => Ok(()),
        signed => Err(format!("{old} is replaced by {signed} of {all:?}")),
    }
}
