//! Applies the rollback preference of scopes to plans.
//!
//! The preference overrides a plan's strategy, because the owner of the nodes decides how they roll
//! back, not the plan's creator.

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::plans::strategy::{OnNodeFailure, OnQuorumLoss, Strategy};
use aegis_updates_model::scopes::{RollbackPreference, Scope};

use super::state::State;

/// Returns the preference of the scopes that contain a selected node. If they disagree, `Manual`
/// wins.
pub fn for_nodes(
    state: &State,
    is_selected: impl Fn(&NodeName) -> bool,
) -> Option<RollbackPreference> {
    let scopes = state.scopes.values();
    let affected_scopes = scopes.filter(|scope| scope.nodes.iter().any(&is_selected));
    affected_scopes.filter_map(|scope| scope.rollback).max()
}

/// Returns the preference for an update of `nodes` (`None` for all).
///
/// A hard fork, which stops every database before it starts any, ignores the preference and always
/// rolls back. Pausing halfway would leave the cluster down.
fn for_update(
    state: &State,
    nodes: Option<&BTreeSet<NodeName>>,
    strategy: &Strategy,
) -> Option<RollbackPreference> {
    let is_selected = |name: &NodeName| nodes.is_none_or(|nodes| nodes.contains(name));
    for_nodes(state, is_selected).filter(|_| !strategy.hard_fork)
}

/// Returns the preview's warning that a scope overrides the plan's strategy, if one does.
pub fn override_warning(state: &State, spec: &Spec) -> Option<String> {
    spec.release.as_ref()?;
    let preference = for_update(state, spec.nodes.as_ref(), &spec.strategy)?;
    let sets_preference = |scope: &&Scope| {
        let nodes = spec.nodes.as_ref();
        scope.rollback == Some(preference)
            && nodes.is_none_or(|nodes| !nodes.is_disjoint(&scope.nodes))
    };
    let name = &state.scopes.values().find(sets_preference)?.name;
    Some(format!(
        "scope {name} overrides --on-node-failure: {}",
        preference.description()
    ))
}

pub(crate) fn is_manual(state: &State, plan: &Plan) -> bool {
    for_update(state, plan.requested_nodes.as_ref(), &plan.strategy)
        == Some(RollbackPreference::Manual)
}

/// Returns the plan's strategy with the preference applied. The plan stores it when it starts.
pub(crate) fn strategy(state: &State, plan: &Plan) -> Strategy {
    let preference = for_update(state, plan.requested_nodes.as_ref(), &plan.strategy);
    let (on_node_failure, on_quorum_loss) = match preference.filter(|_| plan.is_update()) {
        None => return plan.strategy.clone(),
        Some(RollbackPreference::Automatic) => {
            (OnNodeFailure::RollbackAll, OnQuorumLoss::RollbackAll)
        }
        Some(RollbackPreference::Manual) => (OnNodeFailure::Pause, OnQuorumLoss::Pause),
    };
    Strategy {
        on_node_failure,
        on_quorum_loss,
        ..plan.strategy.clone()
    }
}
