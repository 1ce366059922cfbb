//! Checks invariant I21 in the simulation: a plan can be rolled back until its point of no return,
//! and a later rollback request is rejected before it starts. Only a plan that is marked
//! irreversible has such a point. It passes it when it first allows a database to restart.
//!
//! This file also checks that backups exist before they are needed, and that a plan that would
//! downgrade a node is neither created nor executed without `allow_downgrade`.

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::commands::{Command, Grant, RollBackPlan};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Plan;

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

pub fn check(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    match (step.command, step.result) {
        (Command::CreatePlan(_) | Command::ExecutePlan(_), Ok(Reply::Plan { id, .. })) => {
            check_no_downgrade(step.after, *id)
        }
        (
            Command::RollBackPlan(RollBackPlan { plan, nodes, .. }),
            Err(Refusal::NothingToRollBack { .. }),
        ) => {
            let plan = step.after.plans.get(plan);
            plan.map_or(Ok(()), |plan| {
                check_nothing_to_roll_back(step.after, plan, nodes.as_ref())
            })
        }
        (Command::Grant(grant), Ok(_)) => check_backups_complete(step.after, grant),
        (Command::RollBackPlan(_), Err(Refusal::PastNoReturn { plan })) => {
            let plan = &step.after.plans[plan];
            let is_declared =
                plan.is_irreversible() || history.reported_no_return.contains(&plan.id);
            if is_declared && history.past_commit_point.contains(&plan.id) {
                Ok(())
            } else {
                Err(format!(
                    "the rollback of {} was rejected before its point of no return",
                    plan.id
                ))
            }
        }
        _ => Ok(()),
    }
}

/// Checks that a plan with `--snapshot` gets no grant until its state snapshot and database backups
/// are complete, unless an operator overrode that check.
fn check_backups_complete(state: &State, grant: &Grant) -> Result<(), String> {
    let Some(plan) = state
        .plans
        .get(&grant.plan)
        .filter(|plan| plan.is_advancing())
    else {
        return Ok(());
    };
    let is_complete = |id| {
        let snapshot = state.snapshots.get(&id);
        snapshot.is_none_or(|snapshot| {
            !snapshot.is_open() && snapshot.backups.values().all(Option::is_some)
        })
    };
    if plan.strategy.snapshot
        && !plan.overridden.contains(&Gate::Snapshot)
        && !plan.snapshot.is_some_and(is_complete)
    {
        return Err(format!(
            "{} updates {} before its backups are complete",
            plan.id, grant.node
        ));
    }
    Ok(())
}

/// Checks that the plan moves no node to an older version, unless it allows downgrades.
fn check_no_downgrade(state: &State, id: PlanId) -> Result<(), String> {
    let Some(plan) = state.plans.get(&id) else {
        return Ok(());
    };
    let Some(release) = plan
        .release
        .as_ref()
        .filter(|_| !plan.strategy.allow_downgrade)
    else {
        return Ok(());
    };
    for (name, node) in &state.nodes {
        let selected = plan
            .requested_nodes
            .as_ref()
            .is_none_or(|selected| selected.contains(name));
        let running_version = node.database.version.as_deref();
        let running_version =
            running_version.and_then(|version| version.parse::<semver::Version>().ok());
        if let Some(running_version) =
            running_version.filter(|running_version| selected && *running_version > release.version)
        {
            return Err(format!(
                "{id} downgrades {name} from {running_version} to {} without allow_downgrade",
                release.version
            ));
        }
    }
    Ok(())
}

/// Checks a `NothingToRollBack` rejection: none of the selected nodes may be running a binary that
/// the plan installed.
fn check_nothing_to_roll_back(
    state: &State,
    plan: &Plan,
    only: Option<&BTreeSet<NodeName>>,
) -> Result<(), String> {
    let updated_node = plan.nodes.iter().find(|(name, progress)| {
        let selected = only.is_none_or(|only| only.contains(*name));
        let installed = plan.target_of(name).map(|target| target.digest);
        let previous_digest = progress
            .rollback_target
            .as_ref()
            .map(|target| target.digest);
        let running_digest = state.nodes.get(*name).and_then(|node| node.database.digest);
        selected
            && previous_digest.is_some()
            && previous_digest != installed
            && running_digest.is_some()
            && running_digest == installed
    });
    updated_node.map_or(Ok(()), |(name, _)| {
        Err(format!(
            "{} reportedly has nothing to roll back, but {name} runs its binary",
            plan.id
        ))
    })
}

/// Checks that a host has saved its rollback target when it swaps the binary.
pub fn check_rollback_target_saved(
    backups: &BTreeSet<Digest>,
    target: Digest,
) -> Result<(), String> {
    if backups.contains(&target) {
        return Ok(());
    }
    Err(format!(
        "the rollback target {} was not saved",
        target.short()
    ))
}

/// Checks that a binary that a host installs can read the host's data. `max_format` is the newest
/// data format that the binary supports. Once the data has a newer format, it cannot be converted
/// back.
pub fn check_data_format(max_format: u8, data_format: u8) -> Result<(), String> {
    if max_format >= data_format {
        Ok(())
    } else {
        Err("rolls back after the point of no return".to_owned())
    }
}
