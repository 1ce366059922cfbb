//! Drives a rotation of the cluster's certificate authority (CA). The rotation advances when every
//! member has completed the current phase.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::ca_rotation::Step;
use aegis_updates_model::fleet::view::ClusterView;

use crate::state_machine::commands::{AdvanceCaRotation, Command};
use crate::state_machine::state::State;

/// Returns the command that advances the rotation, if every member is ready.
pub(crate) fn next(state: &State, view: &ClusterView) -> Option<Command> {
    let step = state.head.ca_rotation.as_ref()?.step;
    let is_due = lagging_members(state, view, step).is_empty();
    is_due.then(|| {
        let ready = state.nodes.keys().cloned().collect();
        Command::AdvanceCaRotation(AdvanceCaRotation { step, ready })
    })
}

/// Returns the members that have not completed `step`, the current phase for the new CA.
/// Unreachable members are included, because they may return with their old trust settings.
pub(crate) fn lagging_members<'a>(
    state: &'a State,
    view: &ClusterView,
    step: Step,
) -> Vec<&'a NodeName> {
    let has_completed_step = |node: &NodeName| {
        let host = view.hosts.get(node);
        host.is_some_and(|host| {
            host.fresh_sample().is_some() && host.ca_rotation_step == Some(step)
        })
    };
    state
        .nodes
        .keys()
        .filter(|node| !has_completed_step(node))
        .collect()
}
