//! What must always hold of the state alone. Run after every apply in tests, and when an image is loaded.

use std::fmt;

use super::state::State;
use crate::base::ids::{NodeName, PlanId};
use crate::plans::plan::{Direction, Status};
use crate::plans::progress;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Two plans are live and have this node in common.
    PlansMeet {
        first: PlanId,
        second: PlanId,
        node: NodeName,
    },
    /// A plan that is not final is missing among those that each entry looks at.
    PlanOverlooked {
        plan: PlanId,
    },
    /// More nodes that served when taken hold slots than the live plan allows.
    OverBudget {
        held: usize,
        allowed: usize,
    },
    /// An unanswered take without a slot.
    GrantWithoutSlot {
        node: NodeName,
    },
    /// The intent's generation is not the node's.
    GenerationApart {
        node: NodeName,
    },
    /// A permit of a generation that was never given.
    PermitFromNowhere {
        node: NodeName,
    },
    CompletedMixed {
        plan: PlanId,
        node: NodeName,
    },
    PausedBackWithoutTurn {
        plan: PlanId,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

pub fn check(state: &State) -> Vec<Violation> {
    let mut found = Vec::new();
    live(state, &mut found);
    for node in state.nodes.values() {
        let name = || node.name.clone();
        if let Some(intent) = &node.intent {
            if intent.generation != node.generation {
                found.push(Violation::GenerationApart { node: name() });
            }
            if intent.goal.disrupts() && node.answered.is_none() && node.slot.is_none() {
                found.push(Violation::GrantWithoutSlot { node: name() });
            }
        }
        if node
            .open
            .iter()
            .any(|begin| begin.generation > node.generation)
        {
            found.push(Violation::PermitFromNowhere { node: name() });
        }
    }
    for plan in state.plans.values() {
        let looked_at = || state.plans.open().any(|open| open.id == plan.id);
        if !plan.status.is_final() && !looked_at() {
            found.push(Violation::PlanOverlooked { plan: plan.id });
        }
        let completed = plan.status == Status::Completed;
        for (node, progress) in &plan.nodes {
            let (plan, node) = (plan.id, node.clone());
            if completed && progress.status != progress::Status::Updated {
                found.push(Violation::CompletedMixed { plan, node });
            }
        }
    }
    found
}

fn live(state: &State, found: &mut Vec<Violation>) {
    let live = || state.plans.values().filter(|plan| plan.status.is_live());
    for second in live() {
        let earlier = live().filter(|first| first.id < second.id);
        for first in earlier {
            let mut names = second.nodes.keys();
            if let Some(node) = names.find(|name| first.nodes.contains_key(name)) {
                found.push(Violation::PlansMeet {
                    first: first.id,
                    second: second.id,
                    node: node.clone(),
                });
            }
        }
    }
    // One that began later may allow fewer than are out already.
    let widest = live().max_by_key(|plan| plan.strategy.max_unavailable);
    let Some(plan) = widest else { return };
    let served =
        |node: &&crate::fleet::node::Node| node.slot.as_ref().is_some_and(|slot| slot.was_healthy);
    let (held, allowed) = (
        state.nodes.values().filter(served).count(),
        plan.strategy.max_unavailable as usize,
    );
    if held > allowed {
        found.push(Violation::OverBudget { held, allowed });
    }
    let back = |status: &Status| {
        matches!(
            status,
            Status::RollingBack
                | Status::Paused {
                    of: Direction::Back,
                    ..
                }
        )
    };
    let unturned = live().filter(|plan| back(&plan.status) && plan.turn.is_none());
    found.extend(unturned.map(|plan| Violation::PausedBackWithoutTurn { plan: plan.id }));
}
