//! Routes that control an existing plan: approve, pause, resume, cancel, roll back, override a
//! safety check, restore database backups, and retry or skip a node. Two GET routes list a plan's
//! approvals and its database backups.
//!
//! A repeated request that changes nothing also returns 200.

use aegis_updates_api::member::StateRead;
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{
    Approvals, Approve, PlanWriteResponse, Restorable, RestoreRequest, Resume, RollBack,
};
use aegis_updates_cluster::state_machine::commands::plan::restore_backups;
use aegis_updates_cluster::state_machine::commands::{
    ApprovePlan, CancelPlan, Command, OverrideGate, PausePlan, RestoreBackups, ResumePlan,
    RetryNode, RollBackPlan, SkipNode,
};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::approval::statement;
use aegis_updates_model::plans::data_policy::DataPolicy;

use super::updates::read_back_plan;
use crate::http::call::{Call, parse_node_names, truncate_input};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::route::routes;

routes! {
    GET "/plans/{id}/approvals" Viewer "Get a plan's approvals, its missing approvers and the statement to sign" approvals;
    POST "/plans/{id}/approvals" Approver "Approve a plan that another operator created" approve;
    POST "/plans/{id}/pause" Operator "Pause a plan before its next node" pause;
    POST "/plans/{id}/overrides/{gate}" Admin "Override a check that blocks the plan" override_gate;
    DELETE "/plans/{id}/overrides/{gate}" Admin "Remove the override of a check" remove_override;
    POST "/plans/{id}/resume" Operator "Resume a paused plan" resume;
    POST "/plans/{id}/cancel" Operator "Cancel a plan without rolling back updated nodes" cancel;
    POST "/plans/{id}/rollback" Operator "Roll back a plan" rollback;
    GET "/plans/{id}/restore" Viewer "List the database backups that a restore would use" restorable;
    POST "/plans/{id}/restore" Operator "Roll back a plan and restore the database backups taken for it" restore;
    POST "/plans/{id}/nodes/{node}/retry" Operator "Retry a failed or skipped node" retry;
    POST "/plans/{id}/nodes/{node}/skip" Operator "Skip a node in a plan" skip;
}

async fn approvals(call: Call) -> Result<Approvals, Problem> {
    let id = call.plan()?;
    let StateRead { state, stale_ms } = call.read().await?;
    let plan = state.plan(id)?;
    let cluster_and_release = state.head.cluster.as_ref().zip(plan.release.as_ref());
    let api_plan = Plan::from_state(plan, &state);
    Ok(Approvals {
        revision: plan.revision,
        approved_by: api_plan.approved_by,
        needed: api_plan.approvals_needed,
        missing: api_plan.approvals_missing,
        statement: cluster_and_release.map(|(cluster, release)| {
            statement(&cluster.id, id, plan.revision, release, plan.data.as_ref())
        }),
        stale_ms,
    })
}

async fn approve(call: Call, body: Approve) -> Result<PlanWriteResponse, Problem> {
    let plan = call.plan()?;
    let command = ApprovePlan {
        plan,
        revision: body.revision,
        signature: body.signature,
    };
    submit_for_plan(&call, plan, command).await
}

async fn pause(call: Call) -> Result<PlanWriteResponse, Problem> {
    let plan = call.plan()?;
    submit_for_plan(&call, plan, PausePlan { plan }).await
}

async fn override_gate(call: Call) -> Result<PlanWriteResponse, Problem> {
    // `false`: add the override.
    set_override(call, false).await
}

async fn remove_override(call: Call) -> Result<PlanWriteResponse, Problem> {
    // `true`: withdraw the override.
    set_override(call, true).await
}

/// Overrides the safety check in the path, or removes the override if `withdrawn` is true.
async fn set_override(call: Call, withdrawn: bool) -> Result<PlanWriteResponse, Problem> {
    let (plan, name) = (call.plan()?, call.param("gate"));
    let gate = serde_json::from_value(name.into()).map_err(|error| {
        let message = format!("unknown check `{}`", truncate_input(name));
        Kind::MalformedParameter
            .problem(message)
            .help(error.to_string())
    })?;
    let command = OverrideGate {
        plan,
        gate,
        withdrawn,
    };
    submit_for_plan(&call, plan, command).await
}

async fn resume(call: Call, body: Resume) -> Result<PlanWriteResponse, Problem> {
    let plan = call.plan()?;
    let direction = body.direction.map(Into::into);
    submit_for_plan(&call, plan, ResumePlan { plan, direction }).await
}

async fn cancel(call: Call) -> Result<PlanWriteResponse, Problem> {
    let plan = call.plan()?;
    submit_for_plan(&call, plan, CancelPlan { plan }).await
}

/// Rolls back an active plan. For a plan that has ended, starts a new rollback plan and returns
/// that.
async fn rollback(call: Call, body: RollBack) -> Result<PlanWriteResponse, Problem> {
    let plan = call.plan()?;
    let nodes = body.nodes.as_deref().map(parse_node_names).transpose()?;
    let mut data = consent(&body.accept_loss, body.accept_loss_on.as_deref())?;
    data.skip_rehearsal = body.skip_rehearsal;
    submit_for_plan(&call, plan, RollBackPlan { plan, nodes, data }).await
}

/// Returns the policy that accepts a loss in `models` on `nodes`, or on all nodes.
fn consent(models: &[String], nodes: Option<&[String]>) -> Result<DataPolicy, Problem> {
    let mut data = super::plan_request::data_policy(models, false)?;
    data.accept_loss_on = nodes.map(parse_node_names).transpose()?.map(Vec::from_iter);
    Ok(data)
}

async fn restorable(call: Call) -> Result<Restorable, Problem> {
    let (plan, state) = (call.plan()?, call.read().await?.state);
    let backups = restore_backups::backups(&state, state.plan(plan)?)?;
    Ok(Restorable { backups })
}

/// Starts a rollback plan that also restores the database backups, and returns it.
async fn restore(call: Call, body: RestoreRequest) -> Result<PlanWriteResponse, Problem> {
    let plan = call.plan()?;
    let data = consent(&body.accept_loss, body.accept_loss_on.as_deref())?;
    submit_for_plan(&call, plan, RestoreBackups { plan, data }).await
}

async fn retry(call: Call) -> Result<PlanWriteResponse, Problem> {
    let (plan, node) = (call.plan()?, call.node()?);
    submit_for_plan(&call, plan, RetryNode { plan, node }).await
}

async fn skip(call: Call) -> Result<PlanWriteResponse, Problem> {
    let (plan, node) = (call.plan()?, call.node()?);
    submit_for_plan(&call, plan, SkipNode { plan, node }).await
}

/// Submits a command for `plan` and returns the resulting plan.
async fn submit_for_plan(
    call: &Call,
    plan: PlanId,
    command: impl Into<Command>,
) -> Result<PlanWriteResponse, Problem> {
    let affected = match call.submit(command).await? {
        // Rolling back a plan that has ended creates a new plan.
        Reply::Plan { id, .. } => id,
        _ => plan,
    };
    Ok(read_back_plan(call, affected).await)
}
