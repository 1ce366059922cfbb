//! A plan that is executed on a preview begins only if the nodes, and what its own run, are still as they were seen.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, PlanId};
use aegis_updates_core::state_machine::commands::Command;
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::{Reply, State};

use super::orders::Orders;
use crate::simulation::oracle::Step;

/// Every member, and of the plan's nodes what runs or would be started.
pub type Picture = Vec<(MemberId, Option<Digest>)>;

pub fn picture(state: &State, plan: PlanId) -> Picture {
    let asked = state.plans[&plan].asked_nodes.as_ref();
    let nodes = state.nodes.values().map(|node| {
        let runs = node.database.digest.or(node.database.installed);
        let is_asked = asked.is_none_or(|asked| asked.contains(&node.name));
        (node.member, runs.filter(|_| is_asked))
    });
    nodes.collect()
}

pub fn judge(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let Command::ExecutePlan(execute) = step.command else {
        return Ok(());
    };
    let plan = execute.plan;
    let seen = execute.basis.and_then(|basis| orders.previews.get(&basis));
    let is_outdated = || seen.is_some_and(|seen| *seen != picture(step.after, plan));
    match step.result {
        Ok(Reply::Plan { .. }) if is_outdated() => {
            Err(format!("{plan} begins on a preview that is outdated"))
        }
        Ok(Reply::Plan { revision, .. }) if execute.revision.is_some_and(|of| of != *revision) => {
            Err(format!("{plan} begins, and was changed since its preview"))
        }
        Err(Refusal::PreviewOutdated) if !is_outdated() => {
            Err(format!("{plan} is refused, and nothing has changed"))
        }
        _ => Ok(()),
    }
}
