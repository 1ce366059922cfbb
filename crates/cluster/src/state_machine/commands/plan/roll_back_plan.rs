//! Rolls back a plan at an operator's request.
//!
//! An active plan changes its own status to `RollingBack`. For a plan that has ended, the command
//! creates and starts a new plan of kind `Rollback`.
//!
//! An irreversible release cannot be rolled back after its point of no return, when the first node
//! is permitted to restart on it.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::plan::{Direction, Plan, RollbackCause, Scope, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::progress::Progress;
use aegis_updates_model::plans::spec::{Binary, Kind};
use aegis_updates_model::plans::strategy::{OnQuorumLoss, Strategy};
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::plan_start::{
    add_plan, check_no_conflict, check_ready_to_start, set_targets, start,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{begin_manual_rollback, bump_revision, wrong_status};
use crate::state_machine::validation::check_budget;
use crate::state_machine::{commands, no_return};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollBackPlan {
    pub plan: PlanId,
    /// The nodes to roll back, or `None` for all. Only a plan that has ended can be partially
    /// rolled back.
    pub nodes: Option<BTreeSet<NodeName>>,
    /// The policy for the checks that look for data that the rollback would lose.
    #[serde(default, skip_serializing_if = "DataPolicy::is_default")]
    pub data: DataPolicy,
}

impl Apply for RollBackPlan {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> commands::Class {
        commands::Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (id, node_subset) = (self.plan, self.nodes.as_ref());
        let plan = state.plan(id)?.clone();
        check_node_subset(&plan, node_subset)?;
        if let Some(nodes) = &self.data.accept_loss_on {
            check_in_plan(&plan, &nodes.iter().cloned().collect())?;
        }
        // An automatic rollback may cover only the failed nodes. This command then widens it to
        // all.
        let covers_all_nodes = matches!(
            &plan.rollback,
            Some(RollbackCause {
                scope: Scope::All,
                ..
            })
        );
        match plan.status {
            Status::Pending => Err(wrong_status(id, &plan.status, "be rolled back")),
            Status::RollingBack if covers_all_nodes && self.data.is_default() => {
                Ok(Reply::Unchanged)
            }
            Status::RollingBack if covers_all_nodes => self.record_policy(state),
            Status::Paused {
                direction: Direction::Back,
                ..
            } if covers_all_nodes => Err(wrong_status(
                id,
                &plan.status,
                "be rolled back again; resume it to continue the rollback",
            )),
            Status::InProgress | Status::Paused { .. } | Status::RollingBack
                if plan.can_roll_back() =>
            {
                begin_manual_rollback(state, context, id)?;
                self.record_policy(state)
            }
            Status::InProgress | Status::Paused { .. } | Status::RollingBack => Err(wrong_status(
                id,
                &plan.status,
                "be rolled back because it is not an update or a restart; cancel it instead",
            )),
            Status::Completed | Status::Failed | Status::RolledBack | Status::Cancelled => {
                start_rollback_plan(state, context, &plan, node_subset, &self.data)
            }
        }
    }
}

impl RollBackPlan {
    /// Stores this command's data policy in the active plan, for its rollback.
    fn record_policy(&self, state: &mut State) -> Result<Reply, Refusal> {
        let policy = Some(self.data.clone()).filter(|data| !data.is_default());
        state.plan_mut(self.plan)?.rollback_data = policy;
        bump_revision(state, self.plan)
    }
}

/// Fails unless there are `nodes`, and the plan has them all.
pub(super) fn check_in_plan(plan: &Plan, nodes: &BTreeSet<NodeName>) -> Result<(), Refusal> {
    if nodes.is_empty() {
        return Err(Refusal::EmptyNodes);
    }
    match nodes.iter().find(|name| !plan.nodes.contains_key(name)) {
        Some(node) => Err(Refusal::NotInPlan {
            plan: plan.id,
            node: node.clone(),
        }),
        None => Ok(()),
    }
}

/// Validates the requested subset of nodes. An active plan can be rolled back only as a whole.
fn check_node_subset(plan: &Plan, node_subset: Option<&BTreeSet<NodeName>>) -> Result<(), Refusal> {
    let Some(node_subset) = node_subset else {
        return Ok(());
    };
    check_in_plan(plan, node_subset)?;
    if plan.status.is_final() {
        Ok(())
    } else {
        Err(wrong_status(
            plan.id,
            &plan.status,
            "be partially rolled back while it is active",
        ))
    }
}

/// Creates and starts a `Rollback` plan that undoes `ended_plan`. `node_subset` limits it to those
/// nodes.
pub(crate) fn start_rollback_plan(
    state: &mut State,
    context: &mut Context<'_>,
    ended_plan: &Plan,
    node_subset: Option<&BTreeSet<NodeName>>,
    data: &DataPolicy,
) -> Result<Reply, Refusal> {
    // Rolling back a rollback would reinstall the release without approvals or a data-directory
    // copy.
    if let Some(update) = ended_plan.rolls_back {
        let plan = ended_plan.id;
        return Err(Refusal::TookBack { plan, update });
    }
    no_return::check(state, ended_plan)?;
    let mut targets = targets(state, ended_plan);
    targets.retain(|name, _| node_subset.is_none_or(|node_subset| node_subset.contains(name)));
    let (id, names) = add_rollback_plan(state, context, ended_plan, targets)?;
    state.plan_mut(id)?.data = Some(data.clone());
    start(state, context, id, &names)?;
    Ok(Reply::Plan { id, revision: 1 })
}

/// Adds a pending `Rollback` plan after checking that it can start. Returns its ID and its nodes.
pub(crate) fn add_rollback_plan(
    state: &mut State,
    context: &mut Context<'_>,
    ended_plan: &Plan,
    targets: BTreeMap<NodeName, Binary>,
) -> Result<(PlanId, BTreeSet<NodeName>), Refusal> {
    let names: BTreeSet<NodeName> = targets.keys().cloned().collect();
    check_no_conflict(state, Kind::Rollback, &ended_plan.strategy, &names)?;
    if targets.is_empty() {
        return Err(Refusal::NothingToRollBack {
            plan: ended_plan.id,
        });
    }
    // Reuse the update's strategy, without the options that would delay or refuse a rollback.
    let mut strategy = Strategy {
        deadlines: ended_plan.strategy.deadlines.for_rollback(),
        on_quorum_loss: OnQuorumLoss::Pause,
        allow_downgrade: true,
        canary: 0,
        window: None,
        snapshot: false,
        ..ended_plan.strategy.clone()
    };
    if check_budget(state, &strategy).is_err() {
        // The cluster may have shrunk since the update. Fall back to one node at a time, so that
        // the old budget does not prevent the rollback.
        strategy.max_unavailable = 1;
        strategy.min_available = None;
    }
    check_budget(state, &strategy)?;
    check_ready_to_start(state, &names)?;
    let id = add_plan(
        state,
        context,
        Kind::Rollback,
        None,
        Some(names.clone()),
        strategy,
    );
    state.plan_mut(id)?.rolls_back = Some(ended_plan.id);
    state
        .plan_mut(id)?
        .kept_waits
        .clone_from(&ended_plan.kept_waits);
    set_targets(state, id, targets)?;
    Ok((id, names))
}

/// Returns the newest update that took a node out of service. This is the default plan to roll
/// back.
pub fn newest_update(state: &State) -> Option<&Plan> {
    let has_disrupted_node = |plan: &&Plan| plan.nodes.values().any(|node| node.permitted);
    state
        .plans_newest_first()
        .filter(|plan| plan.is_update())
        .find(has_disrupted_node)
}

/// Returns the previous binary (the rollback target) of each node that is still on the plan's
/// binary, or whose rollback failed. Returns no nodes if the release is past its point of no
/// return.
pub fn targets(state: &State, ended_plan: &Plan) -> BTreeMap<NodeName, Binary> {
    if no_return::check(state, ended_plan).is_err() {
        return BTreeMap::new();
    }
    let mut targets = targets_unchecked(state, ended_plan);
    let retry = |name: &NodeName| {
        let target = failed_rollback_target(state, ended_plan, name)?;
        Some((name.clone(), target.clone()))
    };
    targets.extend(ended_plan.nodes.keys().filter_map(retry));
    targets
}

/// Returns the `targets` to show an operator. Omits a node whose rollback succeeded, and which a
/// later plan left out of service.
pub fn unfinished_targets(state: &State, update: &Plan) -> BTreeMap<NodeName, Binary> {
    let is_rolled_back = |name: &NodeName| {
        let plans = state.plans_newest_first();
        let mut attempts =
            plans.filter(|it| it.id == update.id || it.rolls_back == Some(update.id));
        let last = attempts.find_map(|it| Some((it.kind, &it.nodes.get(name)?.status)));
        matches!(
            last,
            Some((_, progress::Status::RolledBack) | (Kind::Rollback, progress::Status::Updated))
        )
    };
    let mut targets = targets(state, update);
    targets.retain(|name, _| {
        failed_rollback_target(state, update, name).is_none() || !is_rolled_back(name)
    });
    targets
}

/// Returns the node's rollback target if a rollback of `update` installed it, but failed to return
/// the node to service.
///
/// Such a node no longer runs the release, so without this rule no rollback could retry it.
pub(crate) fn failed_rollback_target<'a>(
    state: &State,
    update: &'a Plan,
    name: &NodeName,
) -> Option<&'a Binary> {
    let node = state.nodes.get(name)?;
    let is_out_of_service =
        node.slot.is_some() && (node.database.drained || !node.database.healthy);
    if !is_out_of_service || state.active_plan_of(name).is_some() {
        return None;
    }
    let target = update.nodes.get(name)?.rollback_target.as_ref()?;
    let is_installed = node.database.digest.or(node.database.installed) == Some(target.digest);
    let is_newest = newest_update_of(state, name)?.id == update.id;
    let has_other_binary = update.target_of(name)?.digest != target.digest;
    (is_installed && is_newest && has_other_binary).then_some(target)
}

/// Returns the newest update that took this node out of service.
pub(crate) fn newest_update_of<'a>(state: &'a State, name: &NodeName) -> Option<&'a Plan> {
    let mut plans = state.plans_newest_first();
    plans.find(|plan| plan.is_update() && plan.nodes.get(name).is_some_and(|node| node.permitted))
}

/// Returns the rollback target of each node that is still on the plan's binary, even past the point
/// of no return.
///
/// A node is selected by its running binary, then by its installed binary, and if neither is known,
/// by its status in the plan.
pub fn targets_unchecked(state: &State, ended_plan: &Plan) -> BTreeMap<NodeName, Binary> {
    let rollback_target_of = |(name, progress): (&NodeName, &Progress)| {
        let node = state.nodes.get(name)?;
        let target = progress.rollback_target.clone()?;
        let plan_target = ended_plan.target_of(name)?;
        let is_on_target = match node.database.digest.or(node.database.installed) {
            Some(digest) => digest == plan_target.digest,
            None => progress.status == progress::Status::Updated,
        };
        (is_on_target && target.digest != plan_target.digest).then(|| (name.clone(), target))
    };
    ended_plan
        .nodes
        .iter()
        .filter_map(rollback_target_of)
        .collect()
}
