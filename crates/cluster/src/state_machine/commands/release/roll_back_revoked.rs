//! Automatically rolls back a release that was revoked after it was installed.
//!
//! The rollback starts immediately if the node's scope prefers automatic rollbacks, and never if it
//! prefers manual ones. Otherwise it waits for the window for automatic updates. Without such a
//! window, it is left to an operator.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::plan::{Plan, Scope};
use aegis_updates_model::plans::window::Window;
use aegis_updates_model::releases::quarantine::Quarantine;
use aegis_updates_model::scopes::RollbackPreference;
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::plan::roll_back_plan::{
    failed_rollback_target, start_rollback_plan, targets,
};
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::plan_start::check_no_active_plan;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::stale_decision;
use crate::state_machine::{quarantine, rollback_preference};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollBackRevoked {
    /// The update that installed the release. The command is rejected if that plan is no longer the
    /// one due for rollback.
    pub plan: PlanId,
}

/// When a node's automatic rollback can start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RollbackTiming<'a> {
    Immediately,
    /// Only during this window for automatic updates.
    Within(&'a Window),
}

impl Apply for RollBackRevoked {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let due = due(state).filter(|(plan, _)| plan.id == self.plan);
        let (plan, nodes) =
            due.ok_or_else(|| stale_decision("no revoked release is due for rollback".to_owned()))?;
        let plan = plan.clone();
        let reply =
            start_rollback_plan(state, context, &plan, Some(&nodes), &DataPolicy::recovery())?;
        let why = plan.release.as_ref().and_then(|release| {
            let entry = state.quarantine.get(&release.sha256)?;
            Some(quarantine::stored_reason(entry))
        });
        if let Reply::Plan { id, .. } = reply {
            state.plan_mut(id)?.detail = why;
        }
        Ok(reply)
    }
}

/// Returns the update that is due for an automatic rollback now, and the nodes to roll back.
pub(crate) fn due(state: &State) -> Option<(&Plan, BTreeSet<NodeName>)> {
    check_no_active_plan(state).ok()?;
    let can_start_now = |timing: &RollbackTiming<'_>| match timing {
        RollbackTiming::Immediately => true,
        RollbackTiming::Within(window) => window.contains(state.head.clock.wall_ms),
    };
    // Take the newest plan that has a due node, with all of its due nodes.
    let mut due_rollbacks = pending_rollbacks(state).filter(|(_, _, timing)| can_start_now(timing));
    let (plan, first_node, _) = due_rollbacks.next()?;
    let others = due_rollbacks.filter(|(other, _, _)| other.id == plan.id);
    Some((
        plan,
        others
            .map(|(_, node, _)| node)
            .chain([first_node])
            .collect(),
    ))
}

/// Returns each node that will be rolled back automatically, with the update that installed its
/// revoked release.
pub(crate) fn pending_rollbacks(
    state: &State,
) -> impl Iterator<Item = (&Plan, NodeName, RollbackTiming<'_>)> {
    let plans = state.plans_newest_first();
    plans.flat_map(move |plan| {
        let nodes = eligible_nodes(state, plan).into_iter();
        nodes.filter_map(move |node| timing(state, plan, &node).map(|timing| (plan, node, timing)))
    })
}

/// Returns the plan's nodes that can be rolled back automatically.
///
/// Each node gets one attempt, so that a failing rollback does not repeat forever. A rollback that
/// would restore another revoked release or discard client writes is left to an operator.
fn eligible_nodes(state: &State, plan: &Plan) -> Vec<NodeName> {
    let is_revoked = |digest: &Digest| {
        let entry = state.quarantine.get(digest);
        entry.is_some_and(Quarantine::is_revoked)
    };
    let installed_revoked = plan
        .release
        .as_ref()
        .is_some_and(|release| is_revoked(&release.sha256));
    if !installed_revoked || !plan.nodes_losing_writes(&Scope::All).is_empty() {
        return Vec::new();
    }
    let mut targets = targets(state, plan);
    targets.retain(|name, _| failed_rollback_target(state, plan, name).is_none());
    if targets
        .values()
        .any(|previous_binary| is_revoked(&previous_binary.digest))
    {
        return Vec::new();
    }
    // Leave out a node if a later plan already tried to roll it back, or started another update on
    // it.
    let is_superseded = |name: &NodeName| {
        let mut later_plans = state
            .plans_newest_first()
            .take_while(|other| other.id != plan.id);
        later_plans.any(|other| {
            let is_rollback_attempt = other.rolls_back == Some(plan.id);
            let node = other.nodes.get(name);
            node.is_some_and(|node| is_rollback_attempt || (other.is_update() && node.permitted))
        })
    };
    targets
        .into_keys()
        .filter(|name| !is_superseded(name))
        .collect()
}

/// Returns when the node rolls back, or `None` if it needs an operator. All nodes of a hard fork
/// get the same result.
fn timing<'a>(state: &'a State, plan: &Plan, node: &NodeName) -> Option<RollbackTiming<'a>> {
    let is_selected = |name: &NodeName| {
        name == node || (plan.strategy.hard_fork && plan.nodes.contains_key(name))
    };
    match rollback_preference::for_nodes(state, is_selected) {
        Some(RollbackPreference::Automatic) => Some(RollbackTiming::Immediately),
        Some(RollbackPreference::Manual) => None,
        // There is at most one repository, so its key is `()`.
        None => state
            .repositories
            .get(&())?
            .window
            .as_ref()
            .map(RollbackTiming::Within),
    }
}
