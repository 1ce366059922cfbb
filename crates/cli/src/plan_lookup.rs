//! Finds the plan that a command acts on if the operator names none.

use aegis_updates_api::client::PlanQuery;
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{PlanResponse, Plans};

use crate::exit::Failure;
use crate::output;
use crate::session::Session;

/// Returns the given plan ID. Defaults to the active plan, or else the newest, and fails if several
/// plans are active.
pub(crate) async fn resolve_id(
    session: &Session,
    plan_id: Option<String>,
) -> Result<String, Failure> {
    if let Some(plan_id) = plan_id {
        return Ok(plan_id);
    }
    let cluster: Cluster = session.client.cluster().await?;
    if let [_, _, ..] = cluster.live_plans[..] {
        let active_ids = output::cell(&cluster.live_plans);
        return Err(Failure::usage(format!(
            "several plans are active; specify one of: {active_ids}"
        )));
    }
    let plan = active_or_newest(session, &cluster).await?;
    let id = plan.map(|plan| plan.id.to_string());
    id.ok_or_else(|| {
        Failure::usage("no plan exists yet. To create one, run `aegis-updates roll VERSION`")
    })
}

/// Returns the first active plan, or else the newest. Returns `None` if no plan exists.
pub(crate) async fn active_or_newest(
    session: &Session,
    cluster: &Cluster,
) -> Result<Option<Plan>, Failure> {
    if let Some(active_id) = cluster.live_plans.first() {
        let response: PlanResponse = session.client.plan(active_id).await?;
        return Ok(Some(response.plan));
    }
    let newest = PlanQuery {
        limit: Some(1),
        ..PlanQuery::default()
    };
    let response: Plans = session.client.plans(&newest).await?;
    Ok(response.plans.into_iter().next())
}
