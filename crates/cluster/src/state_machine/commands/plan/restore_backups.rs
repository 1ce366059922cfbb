//! Starts a rollback that also restores the database backups made before the update (`rollback
//! --restore`).
//!
//! This discards later writes, so it never runs automatically. It is the only way to roll back an
//! irreversible release once a node may have started it.

use std::collections::BTreeMap;

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::spec::Binary;
use serde::{Deserialize, Serialize};

use super::roll_back_plan::{add_rollback_plan, check_in_plan, targets_unchecked};
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::approvals;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::plan_expiry::has_expired;
use crate::state_machine::plan_start::start;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::wrong_status;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreBackups {
    /// The update for which the backups were made.
    pub plan: PlanId,
    /// The accepted losses of what no backup holds, such as secrets that a host cannot export.
    #[serde(default, skip_serializing_if = "DataPolicy::is_default")]
    pub data: DataPolicy,
}

impl Apply for RestoreBackups {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let plan_to_undo = state.plan(self.plan)?.clone();
        let backups = backups(state, &plan_to_undo)?;
        if !plan_to_undo.status.is_final() {
            return Err(wrong_status(
                plan_to_undo.id,
                &plan_to_undo.status,
                "be restored from backups; cancel it first",
            ));
        }
        if let Some(nodes) = &self.data.accept_loss_on {
            check_in_plan(&plan_to_undo, &nodes.iter().cloned().collect())?;
        }
        let data = Some(self.data.clone()).filter(|data| !data.is_default());
        // A restore discards data, so it waits for approval like an update.
        let needs_approval = approvals::are_required(state);
        if needs_approval {
            let nodes = backups.keys().cloned().collect();
            approvals::check_creator(state, context.actor, Some(&nodes))?;
            let is_pending_restore = |plan: &&Plan| {
                plan.rolls_back == Some(self.plan)
                    && plan.data == data
                    && plan.executed_wall_ms.is_none()
                    && !has_expired(plan, state.head.clock.wall_ms)
            };
            if let Some(&Plan { id, revision, .. }) = state.plans.open().find(is_pending_restore) {
                return Ok(Reply::Plan { id, revision });
            }
        }
        let targets = targets(state, &plan_to_undo);
        let (plan, names) = add_rollback_plan(state, context, &plan_to_undo, targets)?;
        state.plan_mut(plan)?.data = data;
        for (node, backup) in backups {
            if let Some(progress) = state.plan_mut(plan)?.nodes.get_mut(&node) {
                progress.backup = Some(backup.clone());
            }
            context
                .facts
                .push(Fact::RestoreOrdered { plan, node, backup });
        }
        if approvals::check(state, state.plan(plan)?).is_ok() {
            start(state, context, plan, &names)?;
        }
        Ok(Reply::Plan {
            id: plan,
            revision: 1,
        })
    }
}

/// Returns the backup to restore on each node that the update `plan_to_undo` changed. Fails if
/// there is no node to roll back, or if any of them has no backup or an outdated one.
pub fn backups(state: &State, plan_to_undo: &Plan) -> Result<BTreeMap<NodeName, String>, Refusal> {
    let plan = plan_to_undo.id;
    // The plan is itself a rollback.
    if let Some(update) = plan_to_undo.rolls_back {
        return Err(Refusal::TookBack { plan, update });
    }
    let targets = targets(state, plan_to_undo);
    if targets.is_empty() {
        return Err(Refusal::NothingToRollBack { plan });
    }
    if let Some(later) = targets
        .keys()
        .filter_map(|node| reinstalled_by(state, plan_to_undo, node))
        .max()
    {
        return Err(Refusal::RolledAgain { plan, later });
    }
    let backup_of = |node| match plan_to_undo
        .nodes
        .get(&node)
        .and_then(|progress| progress.backup.clone())
    {
        Some(backup_of) => Ok((node, backup_of)),
        None => Err(Refusal::NoBackup { plan, node }),
    };
    targets.into_keys().map(backup_of).collect()
}

/// Checks that a restore that waited for approval would still restore the same backups.
pub(crate) fn check_still_valid(state: &State, restore: &Plan) -> Result<(), Refusal> {
    let Some(update) = restore.rolls_back else {
        return Ok(());
    };
    let planned = restore
        .nodes
        .iter()
        .map(|(name, node)| (name, node.backup.as_ref()));
    let current = backups(state, state.plan(update)?)?;
    if planned.eq(current.iter().map(|(name, backup)| (name, Some(backup)))) {
        Ok(())
    } else {
        Err(Refusal::PreviewOutdated)
    }
}

/// Returns the newest later plan that installed the same release on this node again, after the node
/// had left it.
///
/// The old plan's backups are then out of date. Restoring them, for example with a command from the
/// shell history, would lose everything written between the two updates.
fn reinstalled_by(state: &State, plan_to_undo: &Plan, node: &NodeName) -> Option<PlanId> {
    let release = plan_to_undo.release.as_ref()?.sha256;
    let reinstalls = |plan: &&Plan| {
        let previous_binary = plan
            .nodes
            .get(node)
            .and_then(|progress| progress.rollback_target.as_ref());
        plan.release
            .as_ref()
            .is_some_and(|other| other.sha256 == release)
            && previous_binary.is_some_and(|previous_binary| previous_binary.digest != release)
    };
    let mut later_plans = state
        .plans_newest_first()
        .take_while(|plan| plan.id != plan_to_undo.id);
    later_plans.find(reinstalls).map(|plan| plan.id)
}

/// Returns the previous binary (the rollback target) of each node to restore. Includes nodes on
/// which an earlier attempt installed that binary but left the database unhealthy.
fn targets(state: &State, plan_to_undo: &Plan) -> BTreeMap<NodeName, Binary> {
    let mut targets = targets_unchecked(state, plan_to_undo);
    for (name, progress, node) in plan_to_undo.nodes.join(&state.nodes) {
        if failed_restore(state, node).is_some_and(|(update, _)| update == plan_to_undo.id) {
            targets.extend(
                progress
                    .rollback_target
                    .clone()
                    .map(|target| (name.clone(), target)),
            );
        }
    }
    targets
}

/// If the node is unhealthy and the last plan that disrupted it was an unfinished restore, returns
/// the update that was being undone and the node's status in the restore.
pub(crate) fn failed_restore<'a>(state: &'a State, node: &Node) -> Option<(PlanId, &'a Status)> {
    if node.database.healthy {
        return None;
    }
    let plans = state.plans_newest_first();
    let mut plans_with_node = plans.filter_map(|plan| Some((plan, plan.nodes.get(&node.name)?)));
    // `permitted` means that the plan allowed the host to disrupt the node.
    let (plan, progress) = plans_with_node.find(|(_, progress)| progress.permitted)?;
    let unfinished_backup = plan
        .backup_to_restore(&node.name)
        .filter(|_| progress.status != Status::Updated && !progress.has_served);
    Some((unfinished_backup.and(plan.rolls_back)?, &progress.status))
}
