//! Starts plans automatically, if an administrator has enabled that: the rollback of a revoked
//! release, or the roll of the newest signed one. Neither starts unless every node is healthy.

use crate::base::ids::NodeName;
use crate::fleet::node::Node;
use crate::fleet::view::{ClusterView, Sample};
use crate::policy::Reason;
use crate::state_machine::commands::release::{leave_revoked, roll_newest};
use crate::state_machine::commands::{Command, LeaveRevoked, RollNewest};
use crate::state_machine::starting::ready_to_start;
use crate::state_machine::state::State;

/// Returns the automatic rollback or roll that can start now. A rollback takes priority.
pub fn next(state: &State, view: &ClusterView) -> Option<Command> {
    let left = leave_revoked::due(state).map(|(plan, _)| LeaveRevoked { plan: plan.id });
    let rolled = || {
        let sha256 = roll_newest::due(state)?.sha256;
        Some(Command::RollNewest(RollNewest { sha256 }))
    };
    let due = left.map(Command::LeaveRevoked).or_else(rolled)?;
    let names = state.nodes.keys().cloned().collect();
    ready_to_start(state, &names).ok()?;
    unwell(state, |name| view.hosts.get(name)?.fresh())
        .next()
        .is_none()
        .then_some(due)
}

/// Returns a reason for each node that prevents an automatic start because it is unhealthy,
/// unreachable, not ready or externally changed.
pub fn unwell<'a>(
    state: &'a State,
    sample: impl Fn(&NodeName) -> Option<&'a Sample>,
) -> impl Iterator<Item = Reason> {
    let is_well = move |node: &&Node| {
        let serves = sample(&node.name).is_some_and(|sample| sample.healthy && sample.ready);
        serves && node.drifted.is_none()
    };
    let unwell = state.nodes.values().filter(move |node| !is_well(node));
    unwell.map(|node| Reason::Unwell(node.name.clone()))
}

/// Returns the reasons that would currently keep the newest release from being rolled when its
/// window opens.
pub fn against(state: &State, view: &ClusterView) -> Vec<Reason> {
    let Some((_, mut against)) = roll_newest::against(state) else {
        return Vec::new();
    };
    against.retain(|reason| !matches!(reason, Reason::Outside(_)));
    against.extend(unwell(state, |name| view.hosts.get(name)?.fresh()));
    against
}
