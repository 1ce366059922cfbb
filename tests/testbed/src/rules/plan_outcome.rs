//! Checks invariant I10 on the replicated state alone: the status of an update plan that has just
//! ended matches what its nodes run. `final_status` checks the same invariant on observed
//! processes.

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Kind;

/// Checks that every node of a `Completed` plan reports its version, and that no node of a
/// `RolledBack` update still runs its binary.
pub fn check_plan_outcome(state: &State, plan: &Plan) -> Result<(), String> {
    for (name, progress) in &plan.nodes {
        let Some(node) = state.nodes.get(name) else {
            continue;
        };
        let Some(target) = plan.target_of(name) else {
            continue;
        };
        match plan.status {
            Status::Completed => {
                let reports_target_version =
                    node.database.version.as_deref() == Some(target.version.as_str());
                // The latest report may show that the database has since become unhealthy, but not
                // that it runs another version.
                let became_unhealthy = !node.database.healthy && node.database.version.is_none();
                if progress.status != progress::Status::Updated
                    || (!reports_target_version && !became_unhealthy)
                {
                    return Err(format!(
                        "{} is Completed, but {name} is {} and reported version {:?}",
                        plan.id,
                        progress.status.name(),
                        node.database.version
                    ));
                }
            }
            Status::RolledBack if plan.kind == Kind::Update => {
                let binary_differs = progress
                    .rollback_target
                    .as_ref()
                    .is_some_and(|previous| previous.digest != target.digest);
                // A node that has rejoined and is busy in another plan is listed only after the end.
                let is_skipped = matches!(progress.status, progress::Status::Skipped { .. });
                let is_listed_late = is_skipped && state.active_plan_of(name).is_some();
                // `permitted` is set once the plan was allowed to disrupt the node.
                if binary_differs
                    && progress.permitted
                    && !is_listed_late
                    && node.database.digest == Some(target.digest)
                {
                    return Err(format!(
                        "{} is RolledBack, but {name} still runs its binary",
                        plan.id
                    ));
                }
            }
            _ => {}
        }
    }
    Ok(())
}
