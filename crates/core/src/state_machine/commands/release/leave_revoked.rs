//! The leader takes back a release that was revoked after it had been rolled: at once where a scope prefers that, else in
//! the hours in which releases are rolled by themselves.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::{NodeName, PlanId};
use crate::plans::data_policy::DataPolicy;
use crate::plans::plan::{Plan, Scope};
use crate::plans::window::Window;
use crate::releases::quarantine::Quarantine;
use crate::scopes::RollbackPreference;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::plan::roll_back_plan::{take_back, targets};
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::edges::stale;
use crate::state_machine::preference;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::starting::no_live_plan;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveRevoked {
    /// The update that brought it, as the leader saw it.
    pub plan: PlanId,
}

/// When a node leaves it by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When<'a> {
    AtOnce,
    Within(&'a Window),
}

impl Apply for LeaveRevoked {
    fn who(&self) -> Who<'_> {
        Who::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let due = due(state).filter(|(plan, _)| plan.id == self.plan);
        let (plan, nodes) =
            due.ok_or_else(|| stale("no revoked release is due for rollback".to_owned()))?;
        let plan = plan.clone();
        let reply = take_back(state, context, &plan, Some(&nodes), &DataPolicy::recovery())?;
        let why = plan.release.as_ref().and_then(|release| {
            let known = state.quarantine.get(&release.sha256)?;
            Some(state.stored_text().quarantine(known))
        });
        if let Reply::Plan { id, .. } = reply {
            state.plan_mut(id)?.detail = why;
        }
        Ok(reply)
    }
}

/// The update that is to be taken back by itself now, and on which nodes.
pub fn due(state: &State) -> Option<(&Plan, BTreeSet<NodeName>)> {
    no_live_plan(state).ok()?;
    let is_time = |when: &When<'_>| match when {
        When::AtOnce => true,
        When::Within(window) => window.contains(state.head.clock.wall_ms),
    };
    let mut due = leaving(state).filter(|(_, _, when)| is_time(when));
    let (plan, first, _) = due.next()?;
    let others = due.filter(|(other, _, _)| other.id == plan.id);
    Some((
        plan,
        others.map(|(_, node, _)| node).chain([first]).collect(),
    ))
}

/// Each node that will leave a revoked release by itself, with the update that brought it.
pub fn leaving(state: &State) -> impl Iterator<Item = (&Plan, NodeName, When<'_>)> {
    let plans = state.plans.values().rev();
    plans.flat_map(move |plan| {
        let nodes = can_leave(state, plan).into_iter();
        nodes.filter_map(move |node| when(state, plan, &node).map(|when| (plan, node, when)))
    })
}

/// Each node is tried once. Whatever came of that, any way that leads to another revoked release, and one that gives up
/// what clients wrote, is for a person.
fn can_leave(state: &State, plan: &Plan) -> Vec<NodeName> {
    let is_revoked = |digest: &Digest| {
        let known = state.quarantine.get(digest);
        known.is_some_and(Quarantine::is_revoked)
    };
    let brought_it = plan
        .release
        .as_ref()
        .is_some_and(|release| is_revoked(&release.sha256));
    if !brought_it || !plan.written_since(&Scope::All).is_empty() {
        return Vec::new();
    }
    let targets = targets(state, plan);
    if targets.values().any(|old| is_revoked(&old.digest)) {
        return Vec::new();
    }
    let came_since = |name: &NodeName| {
        let mut later = state
            .plans
            .values()
            .rev()
            .take_while(|other| other.id > plan.id);
        later.any(|other| {
            let is_tried = other.takes_back == Some(plan.id);
            let node = other.nodes.get(name);
            node.is_some_and(|node| is_tried || (other.is_update() && node.permitted))
        })
    };
    targets
        .into_keys()
        .filter(|name| !came_since(name))
        .collect()
}

/// The nodes of a hard fork go together.
fn when<'a>(state: &'a State, plan: &Plan, node: &NodeName) -> Option<When<'a>> {
    let is_meant = |name: &NodeName| {
        name == node || (plan.strategy.hard_fork && plan.nodes.contains_key(name))
    };
    match preference::of(state, is_meant) {
        Some(RollbackPreference::Automatic) => Some(When::AtOnce),
        Some(RollbackPreference::Manual) => None,
        None => state
            .repositories
            .get(&())?
            .window
            .as_ref()
            .map(When::Within),
    }
}
