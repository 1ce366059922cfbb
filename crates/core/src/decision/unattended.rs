//! What is done though nobody types it, where an administrator asked for that and while every node is well: a
//! revoked release is left, and the newest signed one rolled.

use crate::base::ids::NodeName;
use crate::fleet::node::Node;
use crate::fleet::view::{ClusterView, Sample};
use crate::policy::Reason;
use crate::state_machine::commands::release::{leave_revoked, roll_newest};
use crate::state_machine::commands::{Command, LeaveRevoked, RollNewest};
use crate::state_machine::starting::ready_to_start;
use crate::state_machine::state::State;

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

/// Nothing begins by itself while one of them is there.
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

/// Why the newest release will not be rolled when its hours come, as things stand.
pub fn against(state: &State, view: &ClusterView) -> Vec<Reason> {
    let Some((_, mut against)) = roll_newest::against(state) else {
        return Vec::new();
    };
    against.retain(|reason| !matches!(reason, Reason::Outside(_)));
    against.extend(unwell(state, |name| view.hosts.get(name)?.fresh()));
    against
}
