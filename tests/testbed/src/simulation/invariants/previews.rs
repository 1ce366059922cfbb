//! Simulation checks on plans that an operator previews before executing them. A preview returns a
//! digest of the cluster state that it was based on. A plan that is executed with that digest must
//! start only if the plan, the cluster's members and the binaries on the plan's nodes are unchanged
//! since the preview.

use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, PlanId};

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

/// What a preview depends on: every member, with the running (or else installed) binary for those
/// in the plan.
pub type PreviewBasis = Vec<(MemberId, Option<Digest>)>;

pub fn capture_basis(state: &State, plan: PlanId) -> PreviewBasis {
    let selected = state.plans[&plan].requested_nodes.as_ref();
    let nodes = state.nodes.values().map(|node| {
        let binary = node.database.digest.or(node.database.installed);
        let is_selected = selected.is_none_or(|selected| selected.contains(&node.name));
        (node.member, binary.filter(|_| is_selected))
    });
    nodes.collect()
}

/// Checks that an outdated preview is rejected, and that a current one is not rejected as outdated.
pub fn check(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let Command::ExecutePlan(execute) = step.command else {
        return Ok(());
    };
    let plan = execute.plan;
    let previewed = execute
        .preview_digest
        .and_then(|basis| history.previews.get(&basis));
    let is_outdated =
        || previewed.is_some_and(|previewed| *previewed != capture_basis(step.after, plan));
    match step.result {
        Ok(Reply::Plan { .. }) if is_outdated() => {
            Err(format!("{plan} started with an outdated preview"))
        }
        Ok(Reply::Plan { revision, .. })
            if execute
                .revision
                .is_some_and(|previewed_revision| previewed_revision != *revision) =>
        {
            Err(format!("{plan} started, but was edited after its preview"))
        }
        Err(Refusal::PreviewOutdated) if !is_outdated() => Err(format!(
            "the preview of {plan} was rejected as outdated, but nothing has changed"
        )),
        _ => Ok(()),
    }
}
