//! Resumes a plan and reports the result of a change to one, for the `plan` and `node` commands.

use aegis_updates_api::plan::{Direction, PlanStatus};
use aegis_updates_api::plans::{PlanRef, PlanWriteResponse, Resume};

use crate::exit::Exit;
use crate::follow::watch;
use crate::globals::Format;
use crate::output::plan::print_write_response;
use crate::output::status;
use crate::session::{CommandResult, Session};

/// Resumes a paused plan and, unless `detach` is set, follows it until it ends.
pub(crate) async fn resume(
    session: &Session,
    plan: &str,
    direction: Option<Direction>,
    detach: bool,
) -> CommandResult {
    let body = Resume { direction };
    if detach {
        return print_outcome(session, &session.client.resume_plan(plan, &body).await?).await;
    }
    // If the plan resumes into a rollback, finishing that rollback counts as success.
    let expected_status = |response: &PlanWriteResponse| match &response.plan {
        PlanRef::Whole(plan) if plan.status == PlanStatus::RollingBack => PlanStatus::RolledBack,
        _ => PlanStatus::Completed,
    };
    let request = session.client.resume_plan(plan, &body);
    watch::post_and_watch(session, request, expected_status).await
}

/// Prints the result of a change to a plan: the cluster's status for table output, and the plan for
/// other formats.
pub(crate) async fn print_outcome(
    session: &Session,
    response: &PlanWriteResponse,
) -> CommandResult {
    if session.globals.output == Format::Table {
        status::print_screen(&session.client.summary().await?);
    } else {
        print_write_response(session, response);
    }
    Ok(Exit::Reached)
}
