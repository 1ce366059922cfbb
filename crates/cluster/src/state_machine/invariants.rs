//! Consistency checks that need only the cluster state. Tests run them after applying an entry or
//! loading a state.
//!
//! An intent is a node's desired state, and its generation is its version. A slot is one unit of
//! the `max_unavailable` budget, and a permit is a host's lease for a disruptive step.

use std::fmt;

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;

use super::state::State;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Two active plans share a node.
    PlansOverlap {
        first: PlanId,
        second: PlanId,
        node: NodeName,
    },
    /// A plan that has not ended is missing from the table's index of open plans, so `settle` would
    /// never visit it.
    PlanNotIndexed { plan: PlanId },
    /// More nodes that were healthy when granted hold slots than any active plan's
    /// `max_unavailable` allows.
    OverBudget { held: usize, allowed: usize },
    /// A node has an unfinished intent that disrupts its database, but holds no slot.
    GrantWithoutSlot { node: NodeName },
    /// The generation of a node's intent differs from the node's generation.
    GenerationMismatch { node: NodeName },
    /// A node holds a permit for a generation that it has not reached.
    PermitForFutureGeneration { node: NodeName },
    /// A completed plan has a node that is not updated.
    CompletedMixed { plan: PlanId, node: NodeName },
    /// A plan is rolling back, or is paused during a rollback, but records no rollback cause.
    RollbackWithoutCause { plan: PlanId },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Returns every violation in the state.
pub fn check(state: &State) -> Vec<Violation> {
    let mut violations = Vec::new();
    check_active_plans(state, &mut violations);
    for node in state.nodes.values() {
        let name = || node.name.clone();
        if let Some(intent) = &node.intent {
            if intent.generation != node.generation {
                violations.push(Violation::GenerationMismatch { node: name() });
            }
            if intent.goal.disrupts() && node.result.is_none() && node.slot.is_none() {
                violations.push(Violation::GrantWithoutSlot { node: name() });
            }
        }
        if node
            .open_permits
            .iter()
            .any(|permit| permit.generation > node.generation)
        {
            violations.push(Violation::PermitForFutureGeneration { node: name() });
        }
    }
    for plan in state.plans.values() {
        let is_indexed = || state.plans.open().any(|open| open.id == plan.id);
        if !plan.status.is_final() && !is_indexed() {
            violations.push(Violation::PlanNotIndexed { plan: plan.id });
        }
        let completed = plan.status == Status::Completed;
        for (node, progress) in &plan.nodes {
            let (plan, node) = (plan.id, node.clone());
            if completed && progress.status != progress::Status::Updated {
                violations.push(Violation::CompletedMixed { plan, node });
            }
        }
    }
    violations
}

/// Checks the active plans for shared nodes, an exceeded budget and a missing rollback cause.
fn check_active_plans(state: &State, violations: &mut Vec<Violation>) {
    let active_plans = || state.plans.values().filter(|plan| plan.status.is_active());
    for second in active_plans() {
        let earlier = active_plans().filter(|first| first.id < second.id);
        for first in earlier {
            let mut names = second.nodes.keys();
            if let Some(node) = names.find(|name| first.nodes.contains_key(name)) {
                violations.push(Violation::PlansOverlap {
                    first: first.id,
                    second: second.id,
                    node: node.clone(),
                });
            }
        }
    }
    // Use the largest budget, because a plan that started later may allow fewer slots than are
    // already held.
    let most_permissive = active_plans().max_by_key(|plan| plan.strategy.max_unavailable);
    let Some(plan) = most_permissive else { return };
    let was_healthy = |node: &&aegis_updates_model::fleet::node::Node| {
        node.slot.as_ref().is_some_and(|slot| slot.was_healthy)
    };
    let (held, allowed) = (
        state.nodes.values().filter(was_healthy).count(),
        plan.strategy.max_unavailable as usize,
    );
    if held > allowed {
        violations.push(Violation::OverBudget { held, allowed });
    }
    let without_cause =
        active_plans().filter(|plan| plan.status.is_rolling_back() && plan.rollback.is_none());
    violations.extend(without_cause.map(|plan| Violation::RollbackWithoutCause { plan: plan.id }));
}
