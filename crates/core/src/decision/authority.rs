//! The replacement of the cluster's CA: it goes on when every member has done what the present phase asks, and until
//! then it is said who has not.

use crate::base::ids::NodeName;
use crate::decision::waiting::{self, Wait};
use crate::fleet::ca_replacement::Step;
use crate::fleet::view::ClusterView;
use crate::state_machine::commands::{AdvanceAuthority, Command};
use crate::state_machine::state::State;

pub fn next(state: &State, view: &ClusterView) -> Option<Command> {
    let step = state.head.authority.as_ref()?.step;
    let is_due = behind(state, view, step).is_empty();
    is_due.then(|| {
        let ready = state.nodes.keys().cloned().collect();
        Command::AdvanceAuthority(AdvanceAuthority { step, ready })
    })
}

pub fn wait(state: &State, view: &ClusterView) -> Option<Wait> {
    let step = state.head.authority.as_ref()?.step;
    Some(waiting::replacing_ca(
        step.phase,
        &behind(state, view, step),
    ))
}

/// A member that is not heard may come back with what it trusted when it went.
fn behind<'a>(state: &'a State, view: &ClusterView, step: Step) -> Vec<&'a NodeName> {
    let has_done = |node: &NodeName| {
        let host = view.hosts.get(node);
        host.is_some_and(|host| host.fresh().is_some() && host.replaced == Some(step))
    };
    state.nodes.keys().filter(|node| !has_done(node)).collect()
}
