//! Routes that create and execute a plan in one request: drain a node, continue an ended update on
//! the remaining nodes, supersede a plan with another, and update one scope.
//!
//! The plan is previewed first, so a request that would be rejected fails before anything is
//! written.

use aegis_updates_api::derive_request::{
    Obstacle, check_can_continue, check_can_supersede, find_obstacles, other_conflict,
};
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{CreatePlan, Drain, PlanWriteResponse};
use aegis_updates_cluster::state_machine::commands::{CancelPlan, ExecutePlan};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::{plan, spec};

use super::plan_request;
use super::plan_request::ValidatedPlan;
use super::updates::{create_plan, read_back_plan};
use crate::http::call::{Call, node_name};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::route::{Created, routes};

/// The new plan. It stays `Pending` if it needs approvals or the plan that it supersedes has not
/// ended yet. The client then starts it with `POST /execute`.
type StartedPlan = Created<201, PlanWriteResponse>;

routes! {
    POST "/nodes/{node}/drain" Operator "Drain a node for host maintenance" drain;
    POST "/plans/{id}/continue" Operator "Continue an ended update on the remaining nodes (execute the new plan if it is Pending)" continue_plan;
    POST "/plans/{id}/supersede" Operator "Replace a plan with a roll of another release (execute the new plan if it is Pending)" supersede;
    POST "/scopes/{scope}/cutovers" Operator "Roll a release to a scope's nodes (execute the new plan if it is Pending)" cut_over;
}

async fn drain(call: Call, request: Drain) -> Result<StartedPlan, Problem> {
    let body = CreatePlan {
        nodes: Some(NodeRef::names([call.node()?])),
        ttl: Some(request.ttl),
        strategy: request.strategy,
        accept_loss: request.accept_loss,
        ..CreatePlan::new(spec::Kind::Drain)
    };
    start_plan(&call, body, None).await
}

async fn continue_plan(call: Call) -> Result<StartedPlan, Problem> {
    let (id, state) = (call.plan()?, call.read().await?.state);
    let plan = state.plan(id)?;
    let previous = Plan::from_state(plan, &state);
    if check_can_continue(&previous).is_err() {
        let help = "only an update that has ended can be continued; to resume a paused plan, run `aegis-updates plan resume PLAN`";
        return Err(wrong_status(plan, "continue").help(help));
    }
    start_plan(&call, CreatePlan::continuing(previous), None).await
}

async fn supersede(call: Call, body: CreatePlan) -> Result<StartedPlan, Problem> {
    let (id, state) = (call.plan()?, call.read().await?.state);
    let plan = state.plan(id)?;
    let previous = Plan::from_state(plan, &state);
    // A retry finds the old plan already cancelled by the first attempt.
    if check_can_supersede(&previous).is_err() && !is_repeated(&call, &state) {
        return Err(wrong_status(plan, "be superseded"));
    }
    start_plan(&call, body.superseding(&previous), Some(id)).await
}

async fn cut_over(call: Call, body: CreatePlan) -> Result<StartedPlan, Problem> {
    if body.nodes.is_some() || body.scope.is_some() {
        let message =
            "`nodes` and `scope` are not allowed here, because the path selects the nodes";
        return Err(Kind::MalformedBody.problem(message));
    }
    let scope = Some(node_name(call.param("scope"))?);
    start_plan(&call, CreatePlan { scope, ..body }, None).await
}

/// Creates and executes a plan, cancelling the plan that it supersedes, if any.
///
/// The request's idempotency key applies to the creation. A retry therefore finds the same plan and
/// performs the remaining steps.
async fn start_plan(
    call: &Call,
    body: CreatePlan,
    superseded: Option<PlanId>,
) -> Result<StartedPlan, Problem> {
    let request = plan_request::validate(call, body).await?;
    let is_new = !is_repeated(call, &call.read().await?.state);
    if is_new {
        check_preview(call, &request, superseded).await?;
    }
    let plan = create_plan(call, request).await?;
    if call.read().await?.state.plan(plan)?.status == Status::Pending {
        execute(call, plan, superseded).await?;
    }
    let body = read_back_plan(call, plan).await;
    Ok(Created { is_new, body })
}

/// Previews the plan, and fails if it would be rejected or its release cannot be fetched. A blocking
/// safety check is not an error here, because it may clear before the plan runs.
async fn check_preview(
    call: &Call,
    request: &ValidatedPlan,
    superseded: Option<PlanId>,
) -> Result<(), Problem> {
    let preview = call.api.core.preview(request.spec.clone()).await?;
    if let Some(superseded) = superseded {
        let state = call.read().await?.state;
        let active: Vec<Plan> = state
            .active_plans()
            .map(|plan| Plan::from_state(plan, &state))
            .collect();
        if let Some(plan) = other_conflict(&active, &preview.waves, superseded) {
            return Err(Refusal::PlanLive { plan }.into());
        }
    }
    let rejection = preview.refused.as_ref();
    let obstacles = find_obstacles(rejection, &preview.waves, &preview.blocked, superseded);
    match obstacles.into_iter().next() {
        None => Ok(()),
        Some(Obstacle::Rejected(refusal)) => Err(refusal.clone().into()),
        Some(Obstacle::Unfetchable { nodes, why }) => {
            let message = format!("{} cannot stage the release: {why}", format_names(&nodes));
            Err(Kind::ArtifactRefused.problem(message))
        }
        Some(Obstacle::Blocked(_)) => Ok(()),
    }
}

/// Executes the new plan. If that is rejected despite the preview, for example because another
/// operator started a plan first, cancels the new plan unless it can be executed later.
async fn execute(call: &Call, plan: PlanId, superseded: Option<PlanId>) -> Result<(), Problem> {
    let executed = async {
        if let Some(plan) = superseded {
            call.submit_unkeyed(CancelPlan { plan }).await?;
        }
        let execute = ExecutePlan {
            plan,
            // If another operator has edited the plan since its creation, it is no longer what this
            // caller requested.
            revision: Some(1),
            preview_digest: None,
        };
        call.submit_unkeyed(execute).await
    };
    let Err(problem) = executed.await else {
        return Ok(());
    };
    match problem.body.code.as_str() {
        // The plan stays pending until it is approved, or until its edits are reviewed.
        "not_approved" | "revision_mismatch" => Ok(()),
        // The superseded plan has not ended yet, so the client executes the new plan later.
        "plan_live" if superseded.is_some() => Ok(()),
        // The error is temporary, so keep the plan for the client's retry.
        _ if problem.retry_after_s.is_some() => Err(problem),
        // The rejection is permanent, so cancel the new plan and report the rejection.
        _ => call
            .submit_unkeyed(CancelPlan { plan })
            .await
            .and(Err(problem)),
    }
}

/// Returns true if the cluster has already seen this request's idempotency key.
fn is_repeated(call: &Call, state: &State) -> bool {
    let key = call
        .idempotency_key
        .as_ref()
        .map(|request| request.key.clone());
    key.is_some_and(|key| state.requests.contains_key(&(call.principal.clone(), key)))
}

/// Builds the error for an `event` that the plan's current status does not allow.
fn wrong_status(plan: &plan::Plan, event: &str) -> Problem {
    aegis_updates_cluster::state_machine::transitions::wrong_status(plan.id, &plan.status, event)
        .into()
}
