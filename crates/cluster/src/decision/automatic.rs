//! Decides when the leader starts a plan automatically, if an administrator has enabled that: the
//! rollback of a revoked release, or a rolling update to the newest signed one. Neither starts
//! unless every node is healthy.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Sample};

use super::clock;
use crate::policy::Reason;
use crate::state_machine::commands::release::roll_back_revoked::RollbackTiming;
use crate::state_machine::commands::release::{roll_back_revoked, roll_newest};
use crate::state_machine::commands::{Command, RollBackRevoked, RollNewest};
use crate::state_machine::plan_start::check_ready_to_start;
use crate::state_machine::state::State;

/// Returns the automatic rollback or roll that can start now. A rollback takes priority.
pub(crate) fn next(state: &State, view: &ClusterView) -> Option<Command> {
    let can_open_window = clock::check(state, view).is_ok();
    let rollback = roll_back_revoked::due(state)
        .filter(|(plan, _)| can_open_window || rolls_back_immediately(state, plan.id))
        .map(|(plan, _)| RollBackRevoked { plan: plan.id });
    let roll = || {
        let sha256 = roll_newest::due(state)?.sha256;
        can_open_window.then_some(Command::RollNewest(RollNewest { sha256 }))
    };
    let command = rollback.map(Command::RollBackRevoked).or_else(roll)?;
    let names = state.nodes.keys().cloned().collect();
    check_ready_to_start(state, &names).ok()?;
    unhealthy_nodes(state, |name| view.fresh_sample(name))
        .next()
        .is_none()
        .then_some(command)
}

/// Returns whether a node of this update is rolled back regardless of the window.
fn rolls_back_immediately(state: &State, update: PlanId) -> bool {
    roll_back_revoked::pending_rollbacks(state)
        .any(|(plan, _, timing)| plan.id == update && timing == RollbackTiming::Immediately)
}

/// Returns a reason for each node that prevents an automatic start because it is unhealthy,
/// unreachable, not ready or externally changed.
pub fn unhealthy_nodes<'a>(
    state: &'a State,
    sample_of: impl Fn(&NodeName) -> Option<&'a Sample>,
) -> impl Iterator<Item = Reason> {
    let is_healthy = move |node: &&Node| {
        let serves =
            sample_of(&node.name).is_some_and(|sample_of| sample_of.healthy && sample_of.ready);
        serves && node.drift.is_none()
    };
    let unhealthy = state.nodes.values().filter(move |node| !is_healthy(node));
    unhealthy.map(|node| Reason::Unwell(node.name.clone()))
}

/// Returns the reasons that would currently keep the newest release from being rolled out when its
/// update window opens.
pub(crate) fn blockers(state: &State, view: &ClusterView) -> Vec<Reason> {
    let Some((_, mut blockers)) = roll_newest::blockers(state) else {
        return Vec::new();
    };
    // Being outside the window is not an obstacle once it opens.
    blockers.retain(|reason| !matches!(reason, Reason::Outside(_)));
    blockers.extend(unhealthy_nodes(state, |name| view.fresh_sample(name)));
    blockers
}
