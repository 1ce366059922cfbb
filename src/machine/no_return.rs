//! The point of no return of an irreversible release: its plan's first restart permit. From that entry on a database may
//! have changed its data, and an older program must not be started on them.

use super::apply::Context;
use super::refusal::Refusal;
use super::state::State;
use crate::base::ids::NodeName;
use crate::journal::fact::Fact;
use crate::plans::plan::Plan;
use crate::plans::spec::Release;

/// With a restart permit. One of a plan that goes back changes nothing.
pub fn pass(plan: &mut Plan, context: &mut Context<'_>, node: &NodeName) {
    if plan.is_irreversible() && plan.goes_forward() && !plan.past_no_return {
        plan.past_no_return = true;
        let (plan, node) = (plan.id, node.clone());
        context.facts.push(Fact::NoReturn { plan, node });
    }
}

pub const fn check(plan: &Plan) -> Result<(), Refusal> {
    match plan.past_no_return {
        true => Err(Refusal::PastNoReturn { plan: plan.id }),
        false => Ok(()),
    }
}

/// The releases that may have changed some node's data for good.
pub fn passed(state: &State) -> impl Iterator<Item = &Release> {
    let plans = state.plans.values().filter(|plan| plan.past_no_return);
    plans.filter_map(|plan| plan.release.as_ref())
}

/// An installed release whose data this older one cannot read.
pub fn after<'a>(state: &'a State, older: &Release) -> Option<&'a Release> {
    let is_installed = |release: &Release| {
        let mut nodes = state.nodes.values();
        nodes.any(|node| node.database.installed == Some(release.sha256))
    };
    passed(state).find(|release| release.version > older.version && is_installed(release))
}
