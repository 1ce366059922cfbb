//! The five main routes, which are enough to run an update: version, plan, execute, status and
//! history. Their responses have the fields of the updater that is built into the Aegis database.
//!
//! Other plan routes also use the helpers here to create a plan and to read it back after a write.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_api::member::Consistency;
use aegis_updates_api::nodes::{Hosts, NodeVersion, Versions};
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{CreatePlan, Execute, PlanIdOnly, PlanRef, PlanWriteResponse};
use aegis_updates_cluster::state_machine::commands::{ExecutePlan, UpdateMetadata};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::Status;
use tokio::time::{Instant, timeout_at};

use super::execute_response::ExecuteResponse;
use super::plan_request::ValidatedPlan;
use super::{plan_request, plans};
use crate::control::service::WriteError;
use crate::http::call::{Call, Query, duration, plan_id};
use crate::http::error::Problem;
use crate::http::parameters::{PLANS, WAIT};
use crate::http::route::{Created, routes};
use crate::http::state::WAIT_MAX;

routes! {
    GET "/version" Viewer "Get the version that each node runs" version;
    POST "/plan" Operator "Create a plan" create;
    POST "/execute" Operator "Execute a plan" execute, query(WAIT), accepts_if_match();
    GET "/status/{id}" Viewer "Get a plan (alias of /plans/{id})" plans::show;
    GET "/history" Viewer "List plans (alias of /plans)" plans::list, query(PLANS);
}

async fn version(call: Call) -> Result<Versions, Problem> {
    let state_read = call.read().await?;
    let hosts = call.hosts().await;
    let nodes = state_read.state.nodes.values();
    let nodes: Vec<_> = nodes
        .map(|node| NodeVersion::from_node(node, &hosts))
        .collect();
    let distinct_builds: BTreeSet<_> = nodes
        .iter()
        .map(|node| (&node.version, node.binary_hash))
        .collect();
    let node = call.api.core.identity().node;
    let local_node = nodes.iter().find(|candidate| candidate.name == node);
    Ok(Versions {
        updater_version: env!("CARGO_PKG_VERSION").to_owned(),
        version: local_node.and_then(|local_node| local_node.version.clone()),
        node_id: Some(node.clone()),
        node_name: Some(node.clone()),
        node,
        agree: distinct_builds.len() <= 1,
        nodes,
        stale_ms: state_read.stale_ms,
    })
}

async fn create(call: Call, body: CreatePlan) -> Result<Created<201, PlanWriteResponse>, Problem> {
    let id = create_plan(&call, plan_request::validate(&call, body).await?).await?;
    let body = read_back_plan(&call, id).await;
    Ok(Created { is_new: true, body })
}

/// Creates the plan, after storing any newer repository metadata that it needs.
pub(crate) async fn create_plan(
    call: &Call,
    ValidatedPlan { spec, metadata, .. }: ValidatedPlan,
) -> Result<PlanId, Problem> {
    if let Some(metadata) = metadata {
        call.submit_unkeyed(UpdateMetadata { metadata }).await?;
    }
    let Reply::Plan { id, .. } = call.submit(spec).await? else {
        // Creating a plan never gives any other reply, so we cannot tell what was committed.
        return Err(WriteError::OutcomeUnknown.into());
    };
    Ok(id)
}

/// Starts a plan and, with `?wait`, waits until it has settled (ended or paused). Returns 202 if
/// this request started the plan and did not see it settle, and otherwise 200.
async fn execute(call: Call, body: Execute) -> Result<Created<202, ExecuteResponse>, Problem> {
    let wait = wait(&call.query)?;
    let plan = plan_id(&body.plan_id)?;
    let revision = body.revision.or(call.if_match()?);
    let reply = call
        .submit(ExecutePlan {
            plan,
            revision,
            preview_digest: body.basis,
        })
        .await?;
    let is_settled = match wait {
        Some(limit) => wait_until_settled(&call, plan, limit).await?,
        None => false,
    };
    // The wait may have outlasted the deadline of `Call::hosts`.
    let hosts = match is_settled {
        true => call.api.core.hosts().await,
        false => Hosts::new(),
    };
    Ok(Created {
        is_new: reply != Reply::Unchanged && !is_settled,
        body: ExecuteResponse {
            write_response: read_back_with(&call, plan, &hosts).await,
            has_waited: is_settled,
        },
    })
}

/// Reads a plan back after a committed write. If that fails, returns only the plan's ID, because
/// the write itself has succeeded.
pub(crate) async fn read_back_plan(call: &Call, id: PlanId) -> PlanWriteResponse {
    read_back_with(call, id, &Hosts::new()).await
}

async fn read_back_with(call: &Call, id: PlanId, hosts: &Hosts) -> PlanWriteResponse {
    let full_plan = call.read_back().await.ok().and_then(|(state_read, _)| {
        let plan = state_read.state.plans.get(&id)?;
        let plan = Plan::with_hosts(plan, &state_read.state, hosts);
        Some(PlanRef::Whole(Box::new(plan)))
    });
    let plan = full_plan.unwrap_or(PlanRef::Named(PlanIdOnly { id }));
    PlanWriteResponse { plan }
}

/// Parses `?wait=30s`. `?wait=true` waits for the maximum time.
fn wait(query: &Query) -> Result<Option<Duration>, Problem> {
    match query.text("wait") {
        None | Some("false") => Ok(None),
        Some("true" | "") => Ok(Some(WAIT_MAX)),
        Some(text) => Ok(Some(duration(text)?.as_duration().min(WAIT_MAX))),
    }
}

/// Waits until the plan has ended or paused. Returns false on timeout or shutdown.
async fn wait_until_settled(call: &Call, plan: PlanId, limit: Duration) -> Result<bool, Problem> {
    let deadline = Instant::now() + limit;
    let mut applied = call.api.core.watch_applied();
    loop {
        if has_settled(call, plan).await? {
            return Ok(true);
        }
        match timeout_at(deadline, applied.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return Ok(false),
        }
    }
}

/// Returns true if the plan has ended or paused. This member may lag behind the leader, so a
/// missing or pending plan counts as still running.
///
/// The state is dropped on return. It is copy-on-write, so holding it during the wait would make
/// the next log entry copy it.
async fn has_settled(call: &Call, plan: PlanId) -> Result<bool, Problem> {
    let state_read = call.api.core.read(Consistency::Local).await?;
    let status = state_read.state.plans.get(&plan).map(|plan| &plan.status);
    Ok(status.is_some_and(|status| status.is_final() || matches!(status, Status::Paused { .. })))
}
