//! Replaces the active plan with another, for `roll --instead`. The old plan is cancelled only after
//! a preview has shown that the new one can start.

use aegis_updates_api::client::PlanQuery;
use aegis_updates_api::derive_request::{CannotSupersede, check_can_supersede, other_conflict};
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::{CreatePlan, PlanResponse, Plans, Preview};
use aegis_updates_api::summary::Summary;
use aegis_updates_model::base::ids::PlanId;

use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::follow::watch;
use crate::output::report;
use crate::plan_flow::forecast::KnownRefusal;
use crate::plan_flow::obstacles::StagingObstacle;
use crate::plan_flow::prompt::blockers;
use crate::plan_flow::run::{update, will_ask};
use crate::session::{CommandResult, Session};

/// Cancels the active plan, and runs the update in `body`.
pub(super) async fn replace_plan(
    session: &Session,
    body: CreatePlan,
    detach: bool,
) -> CommandResult {
    // Report a known refusal of the new plan before the question that cancels the old one.
    if will_ask(session) {
        let preview: Preview = session.client.preview_plan(&body).await?;
        if confirm::is_interactive(session)
            && let Some(obstacle) = StagingObstacle::find(&preview, &body)
        {
            obstacle.report();
            return Ok(Exit::PlanFailed);
        }
        if let Some(refusal) = KnownRefusal::find(&preview) {
            return Ok(refusal.report());
        }
    }
    cancel_active_plan(session, &body).await?;
    update(session, body, detach).await
}

/// Checks that `plan` can be superseded.
///
/// Only a drain is rejected. Unlike the HTTP route, the CLI accepts a plan that is rolling back, so
/// that an operator can roll a fix without waiting for the rollback.
fn check_predecessor(plan: &Plan) -> Result<(), Failure> {
    match check_can_supersede(plan) {
        Err(why @ CannotSupersede::Drain) => Err(Failure::NotConfirmed(format!(
            "cannot supersede {}: {why}. When the work is finished, run `aegis-updates node undrain NODE`",
            plan.id
        ))),
        _ => Ok(()),
    }
}

/// Previews the replacement for plan `id`, so that a working plan is not cancelled for one that
/// cannot start.
async fn check_successor(session: &Session, id: PlanId, body: &CreatePlan) -> Result<(), Failure> {
    let preview: Preview = session.client.preview_plan(body).await?;
    let Plans { plans, .. } = session.client.plans(&PlanQuery::default()).await?;
    let conflict = other_conflict(&plans, &preview.waves, id)
        .map(|other| format!("{other} is active on some of the same nodes"));
    let mut blockers = blockers(&preview, Some(id));
    blockers.reasons.extend(conflict);
    blockers.reasons.truncate(1);
    blockers.check(&format!(
        "{id} was not cancelled, because the new plan cannot start"
    ))
}

/// Cancels the active plan so that `body` can replace it, and waits until every node in progress is
/// finished or reverted.
async fn cancel_active_plan(session: &Session, body: &CreatePlan) -> Result<(), Failure> {
    let summary: Summary = session.client.summary().await?;
    let Some(active) = summary.progress else {
        return Ok(());
    };
    // The summary has the progress of one plan, and lists any other active plans separately.
    if !summary.beside.is_empty() {
        let message = "`--instead` is ambiguous because several plans are active. Cancel one with `aegis-updates plan cancel PLAN`, then roll without `--instead`";
        return Err(Failure::usage(message));
    }
    let id = active.plan;
    let PlanResponse { plan, .. } = session.client.plan(&id).await?;
    check_predecessor(&plan)?;
    check_successor(session, id, body).await?;
    confirm::yes_no(session, &format!("Cancel {id} ({})?", summary.headline))?;
    // Discard the cancelled plan's exit code. The command's result is that of the new plan.
    let request = session.client.cancel_plan(&id);
    watch::post_and_watch(session, request, |_| PlanStatus::Cancelled).await?;
    report::record_changed(true);
    Ok(())
}
