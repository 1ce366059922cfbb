//! Checks in the simulation that the status of a scope follows the diagrams in
//! `docs/internals/state-machines.md`.
//!
//! The status is the product of a residency (which releases the nodes run) and a transition (the
//! operation in progress). It may change only along the edges of the diagrams. Two combinations are
//! illegal:
//!
//! - both releases running during a hard fork, an update whose release cannot run beside the old
//!   one;
//! - anything but the new release running when an update completes.

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::scope_status;
use aegis_updates_cluster::state_machine::scope_status::{Residency, ScopeStatus, relevant_plans};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::plan::{Plan, Status};

/// A status change, as the names of its source and its destination in the edge tables.
pub type Edge = (String, String);

/// The status of a scope after one entry, with the plans that determine it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScopeSample {
    pub status: ScopeStatus,
    /// The update whose release defines the residency. `None` if the operation in progress concerns
    /// another update.
    pub update: Option<PlanId>,
    /// The plan that defines the transition.
    pub plan: Option<PlanId>,
    pub is_hard_fork: bool,
    /// Whether that plan is a completed update of all the scope's nodes, and at least one of their
    /// databases is running.
    pub is_completed: bool,
}

impl ScopeSample {
    pub fn capture(state: &State, nodes: &BTreeSet<NodeName>) -> Self {
        let (plan, update) = relevant_plans(state, nodes);
        let update = update.map(|update| update.id);
        // A restore that awaits approval has not begun to roll back its update.
        let concerns_update = plan
            .filter(|plan| plan.is_update() || plan.status != Status::Pending)
            .is_some_and(|plan| plan.rolls_back.or(Some(plan.id)) == update);
        let update_plan = plan.filter(|plan| plan.is_update());
        let completed = |plan: &Plan| {
            let mut present_nodes = nodes.iter().filter_map(|name| state.nodes.get(name));
            plan.status == Status::Completed
                && nodes.iter().all(|name| plan.nodes.contains_key(name))
                && present_nodes.any(|node| node.database.digest.is_some())
        };
        Self {
            status: ScopeStatus::compute(state, nodes),
            update: update.filter(|_| concerns_update),
            plan: plan.map(|plan| plan.id),
            // A hard fork that is rolling back is exempt. Its nodes do not wait long for each
            // other, because no other node can serve the clients.
            is_hard_fork: update_plan
                .is_some_and(|plan| plan.strategy.hard_fork && plan.is_advancing()),
            is_completed: update_plan.is_some_and(completed),
        }
    }
}

/// Checks the change of the transition alone, even if the plan has changed. Returns the edge that
/// was taken, if any.
pub fn transition(before: &ScopeSample, after: &ScopeSample) -> Result<Option<Edge>, String> {
    let [from, to] = [before, after].map(|sample| format!("{:?}", sample.status.transition));
    find_edge(scope_status::EDGES, from, to)
}

/// Checks the change of residency and transition together, and returns the edges that were taken.
/// One entry can take two edges: one for a host's report and one for its consequence.
pub fn check_product(before: &ScopeSample, after: &ScopeSample) -> Result<Vec<Edge>, String> {
    let (old_status, new_status) = (before.status, after.status);
    // Reject the two illegal combinations.
    let starts_coexisting = new_status.residency == Residency::Coexisting
        && old_status.residency != new_status.residency;
    if after.is_hard_fork && starts_coexisting {
        return Err("both releases run at once during a hard fork".to_owned());
    }
    let just_completed = after.plan == before.plan && after.is_completed && !before.is_completed;
    if just_completed
        && old_status.transition != new_status.transition
        && new_status.residency != Residency::TargetOnly
    {
        return Err(format!(
            "an update completed with residency {:?}",
            new_status.residency
        ));
    }
    // Residencies that refer to different updates cannot be compared.
    if after.update.is_none() || after.update != before.update {
        return Ok(Vec::new());
    }
    // Split the change into two edges: first the residency, then the transition.
    let intermediate = ScopeStatus {
        residency: new_status.residency,
        ..old_status
    };
    let edge_pair = [(old_status, intermediate), (intermediate, new_status)];
    let edge_pair =
        edge_pair.map(|(from, to)| find_edge(scope_status::PRODUCT, from.name(), to.name()));
    edge_pair
        .into_iter()
        .filter_map(Result::transpose)
        .collect()
}

/// Looks up a status change in `edges`. Returns `None` if the status did not change, and an error
/// if the edge is not listed.
fn find_edge(
    edges: &[(&str, &str, &str)],
    from: String,
    to: String,
) -> Result<Option<Edge>, String> {
    if from == to {
        return Ok(None);
    }
    if edges.iter().any(|edge| edge.0 == from && edge.2 == to) {
        Ok(Some((from, to)))
    } else {
        Err(format!("there is no edge from {from} to {to}"))
    }
}

#[test]
fn catches_unlisted_edges_and_illegal_combinations() {
    use scope_status::Residency::{Coexisting, LegacyOnly, TargetOnly};
    use scope_status::Transition::{CuttingOver, Idle, RollingBack};

    let sample = |residency, transition| ScopeSample {
        status: ScopeStatus {
            residency,
            transition,
        },
        update: Some(PlanId(1)),
        plan: Some(PlanId(1)),
        is_hard_fork: false,
        is_completed: false,
    };
    let updating = sample(Coexisting, CuttingOver);
    let completed = |residency| ScopeSample {
        is_completed: true,
        ..sample(residency, Idle)
    };
    assert_eq!(
        check_product(&updating, &completed(TargetOnly))
            .unwrap()
            .len(),
        2
    );
    assert!(check_product(&updating, &completed(Coexisting)).is_err());
    assert!(check_product(&sample(Coexisting, RollingBack), &updating).is_err());
    let (old, is_hard_fork) = (sample(LegacyOnly, CuttingOver), true);
    assert!(check_product(&old, &updating).is_ok());
    let hard_fork_sample = ScopeSample {
        is_hard_fork,
        ..updating
    };
    assert!(check_product(&old, &hard_fork_sample).is_err());
    let awaiting = sample(LegacyOnly, scope_status::Transition::AwaitingCutover);
    assert!(
        check_product(&updating, &awaiting).is_err() && transition(&updating, &awaiting).is_ok()
    );
}
