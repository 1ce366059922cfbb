//! Runs a plan that ends after its rehearsal, for `plan preview --rehearse`.

use aegis_updates_api::plan::PlanStatus;
use aegis_updates_api::plans::CreatePlan;

use super::preview::fetch_and_print;
use crate::exit::Exit;
use crate::follow::watch;
use crate::plan_flow::run::create_and_execute;
use crate::session::{CommandResult, Session};

/// `plan preview --rehearse`: runs a plan that ends after the rehearsal.
pub(crate) async fn rehearse(session: &Session, mut body: CreatePlan) -> CommandResult {
    body.rehearse_only = true;
    let preview = fetch_and_print(session, &body).await?;
    if !preview.ready {
        return Ok(Exit::Refused);
    }
    // `false` is the `detach` argument. `None` means that the plan was not started. A rehearsal
    // changes no node, so its plan ends as `Cancelled` on success.
    match create_and_execute(session, body, &preview, false).await? {
        Some(id) => watch::watch(session, &id, PlanStatus::Cancelled).await,
        None => Ok(Exit::NeedsOperator),
    }
}
