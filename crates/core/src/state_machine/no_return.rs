//! The point of no return of an irreversible release: its plan's first restart permit. From that entry on a database may
//! have changed its data, and an older program must not be started on them.

use std::collections::BTreeSet;

use super::apply::Context;
use super::refusal::Refusal;
use super::restart::version_of;
use super::state::State;
use crate::base::ids::NodeName;
use crate::journal::fact::Fact;
use crate::plans::plan::Plan;
use crate::plans::spec::Release;
use crate::plans::version::is_newer;

/// With a restart permit. One of a plan that goes back changes nothing.
pub fn pass(plan: &mut Plan, context: &mut Context<'_>, node: &NodeName) {
    if plan.is_irreversible() && plan.goes_forward() && !plan.past_no_return {
        plan.past_no_return = true;
        let (plan, node) = (plan.id, node.clone());
        context.facts.push(Fact::NoReturn { plan, node });
    }
}

/// Also where another plan took its release past that point: p-10 failed while it staged 1.5.0, p-11 rolled it, and the
/// way back of p-10 led the same nodes to the same old program.
pub fn check(state: &State, plan: &Plan) -> Result<(), Refusal> {
    let release = plan.release.as_ref().map(|release| release.sha256);
    let same = state.plans.values().filter(|other| {
        plan.status.is_final() && other.release.as_ref().map(|release| release.sha256) == release
    });
    match same.chain([plan]).find(|plan| plan.past_no_return) {
        Some(passed) => Err(Refusal::PastNoReturn { plan: passed.id }),
        None => Ok(()),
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

/// What 1.5.0 did to the data of the first nodes, it or 1.5.1 does to those of the others, though nobody says so again.
/// `nodes`: `None` for all.
pub fn is_inherited(state: &State, release: &Release, nodes: Option<&BTreeSet<NodeName>>) -> bool {
    passed(state)
        .filter(|known| known.version <= release.version)
        .any(|known| {
            let meant = state
                .nodes
                .values()
                .filter(|node| nodes.is_none_or(|nodes| nodes.contains(&node.name)));
            let mut others = meant.filter(|node| node.database.installed != Some(known.sha256));
            others.any(|node| {
                let runs = node
                    .database
                    .version
                    .clone()
                    .or_else(|| version_of(state, node.database.installed?));
                runs.is_none_or(|runs| is_newer(&known.version, &runs))
            })
        })
}
