//! The point of no return of an irreversible release. A plan passes it with its first restart
//! permit, the lease that lets a host swap the binary and restart its database.
//!
//! From that entry on, a database may have converted its data, so an older binary must not be
//! started on it. See invariant I21 in `docs/internals/invariants.md`.

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::plans::version::is_newer;

use super::apply::Context;
use super::refusal::Refusal;
use super::restart::version_of;
use super::state::State;
use crate::journal::fact::Fact;

/// Marks an irreversible plan as past its point of no return. Called for each restart permit; does
/// nothing during a rollback.
pub(crate) fn mark_passed(plan: &mut Plan, context: &mut Context<'_>, node: &NodeName) {
    if plan.is_irreversible() && plan.is_advancing() && !plan.past_point_of_no_return {
        plan.past_point_of_no_return = true;
        let (plan, node) = (plan.id, node.clone());
        context.facts.push(Fact::NoReturn { plan, node });
    }
}

/// Returns an error if the plan is past its point of no return, and so cannot be rolled back.
///
/// For a plan that has ended, other plans for the same release count too. Suppose that p-10 fails
/// while staging 1.5.0 and p-11 then installs it. Rolling back p-10 would start the old binary on
/// the data that p-11 converted.
pub fn check(state: &State, plan: &Plan) -> Result<(), Refusal> {
    let release = plan.release.as_ref().map(|release| release.sha256);
    let same_release = state.plans.values().filter(|other| {
        plan.status.is_final() && other.release.as_ref().map(|release| release.sha256) == release
    });
    // Name the newest plan, because the database backups of an earlier one cannot be restored.
    match same_release
        .chain([plan])
        .filter(|plan| plan.past_point_of_no_return)
        .max_by_key(|plan| plan.id)
    {
        Some(passed_plan) => Err(Refusal::PastNoReturn {
            plan: passed_plan.id,
        }),
        None => Ok(()),
    }
}

/// Returns the releases that may have irreversibly converted a node's data.
pub(crate) fn passed(state: &State) -> impl Iterator<Item = &Release> {
    let plans = state
        .plans
        .values()
        .filter(|plan| plan.past_point_of_no_return);
    let attempts = state.attempts.values();
    let earlier = attempts.filter_map(|attempt| attempt.past_no_return.as_ref());
    plans
        .filter_map(|plan| plan.release.as_ref())
        .chain(earlier)
}

/// Returns an installed irreversible release that is newer than `older`, if any. `older` cannot
/// read the data that such a release converted.
pub fn newer_irreversible_release<'a>(state: &'a State, older: &Release) -> Option<&'a Release> {
    let is_installed = |release: &Release| {
        let mut nodes = state.nodes.values();
        nodes.any(|node| node.database.installed == Some(release.sha256))
    };
    passed(state).find(|release| release.version > older.version && is_installed(release))
}

/// Returns whether installing `release` on `nodes` (`None` for all) is irreversible because of an
/// earlier plan.
///
/// If 1.5.0 converted the data of some nodes, then 1.5.0 or 1.5.1 will convert that of the others,
/// even if the new plan does not declare it. Without this check, that plan could roll back onto
/// converted data.
pub fn is_inherited(state: &State, release: &Release, nodes: Option<&BTreeSet<NodeName>>) -> bool {
    passed(state)
        .filter(|irreversible| irreversible.version <= release.version)
        .any(|irreversible| {
            // Look for a selected node that is still on an older or unknown version.
            let selected = state
                .nodes
                .values()
                .filter(|node| nodes.is_none_or(|nodes| nodes.contains(&node.name)));
            let mut unconverted_nodes =
                selected.filter(|node| node.database.installed != Some(irreversible.sha256));
            unconverted_nodes.any(|node| {
                let running_version = node
                    .database
                    .version
                    .clone()
                    .or_else(|| version_of(state, node.database.installed?));
                running_version
                    .is_none_or(|running_version| is_newer(&irreversible.version, &running_version))
            })
        })
}
