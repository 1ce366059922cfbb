//! Routes that list nodes, reach a node's database log and data-directory copies, and act on a
//! single node.
//!
//! A node that joined as observe-only is monitored but not updated until an operator arms it. A
//! drained node has been taken out of the load balancer's rotation.

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::member::Consistency;
use aegis_updates_api::nodes::{
    DataCopies, DataCopy, DatabaseLog, LabelNode, Node, NodeResponse, Nodes, ReleaseSlot, Undrain,
};
use aegis_updates_api::plans::PlanWriteResponse;
use aegis_updates_cluster::state_machine::commands;
use aegis_updates_cluster::state_machine::commands::{
    AcknowledgeLoss, ArmNode, ClearDrift, MarkNodeDown, MarkNodeUp, UndrainNode,
};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::data::copy::CopyInfo;

use super::plan_request::DRAIN_MAX;
use super::updates::read_back_plan;
use crate::control::service::WriteError;
use crate::http::call::{Call, check_duration_range, duration};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::parameters::LOG;
use crate::http::route::routes;

routes! {
    GET "/nodes" Viewer "List nodes" list;
    GET "/nodes/{node}" Viewer "Get a node" show;
    GET "/nodes/{node}/logs" Operator "Get the last lines of a node's database log" logs, query(LOG);
    GET "/nodes/{node}/copies" Operator "List the copies of a node's data directory" copies, query(&[]);
    DELETE "/nodes/{node}/copies/{copy}" Operator "Delete a copy of a node's data directory" delete_copy;
    POST "/nodes/{node}/acknowledge-loss" Operator "Acknowledge the losses of data on a node" acknowledge_loss;
    POST "/nodes/{node}/arm" Operator "Arm an observe-only node so that plans can act on it" arm;
    POST "/nodes/{node}/labels" Operator "Set or remove a node's labels" label;
    POST "/nodes/{node}/clear" Operator "Accept changes made to a node outside aegis-updates (drift)" clear;
    POST "/nodes/{node}/undrain" Operator "Return a drained node to service, now or after a delay" undrain;
    POST "/nodes/{node}/release-slot" Operator "Release the slot held by an unreachable host" release_slot;
    POST "/nodes/{node}/mark-down" Operator "Mark an unreachable host as down until further notice" mark_down;
    POST "/nodes/{node}/mark-up" Operator "Let a node that was marked down serve, whichever release it runs" mark_up;
}

async fn list(call: Call) -> Result<Nodes, Problem> {
    let state_read = call.read().await?;
    let hosts = call.hosts().await;
    let nodes = state_read.state.nodes.values();
    Ok(Nodes {
        nodes: nodes
            .map(|node| Node::from_state(node, &hosts, &state_read.state))
            .collect(),
        stale_ms: state_read.stale_ms,
    })
}

async fn show(call: Call) -> Result<NodeResponse, Problem> {
    let name = call.node()?;
    let state_read = call.read().await?;
    let node = state_read.state.node(&name)?;
    let hosts = call.hosts().await;
    Ok(NodeResponse {
        node: Node::from_state(node, &hosts, &state_read.state),
        stale_ms: state_read.stale_ms,
    })
}

/// Returns the end of a node's database log, and the output of its recent failures. Viewers may not
/// read them, because they can contain records. It needs no quorum.
async fn logs(call: Call) -> Result<DatabaseLog, Problem> {
    let (name, limit, core) = (call.node()?, call.query.limit()?, &call.api.core);
    let member = core
        .read(Consistency::Local)
        .await?
        .state
        .node(&name)?
        .member;
    let log = core.database_log(member, limit).await;
    let read_error = |why| {
        Kind::NoLog.problem(format!(
            "failed to read the database log of {name}: {why:#}"
        ))
    };
    log.map_err(read_error)
}

/// Lists the node's data-directory copies. It needs no quorum.
async fn copies(call: Call) -> Result<DataCopies, Problem> {
    let (name, core) = (call.node()?, &call.api.core);
    let state = core.read(Consistency::Local).await?.state;
    let mut copies = list_copies(&call, &name, state.node(&name)?.member).await?;
    copies.sort_by_key(|copy| copy.created_unix_ms);
    let describe = |copy| DataCopy::new(copy, &state, core.wall_ms());
    Ok(DataCopies {
        copies: copies.into_iter().map(describe).collect(),
    })
}

/// Deletes a data-directory copy. It needs no quorum, because a full disk may be the reason that
/// there is none.
async fn delete_copy(call: Call) -> Result<WriteOutcome, Problem> {
    let (name, id, core) = (call.node()?, call.param("copy"), &call.api.core);
    let state = core.read(Consistency::Local).await?.state;
    let member = state.node(&name)?.member;
    let copies = list_copies(&call, &name, member).await?;
    let Some(copy) = copies.into_iter().find(|copy| copy.id.as_str() == id) else {
        return Err(Kind::UnknownCopy.problem(format!("{name} has no copy with this ID")));
    };
    core.delete_copy(member, copy.id).await.map_err(|why| {
        Kind::CopyNotDeleted.problem(format!("failed to delete copy {id} on {name}: {why:#}"))
    })?;
    let (by, reason) = (state.name_of(&call.principal), call.reason.as_deref());
    tracing::info!(node = %name, copy = id, by, reason, "deleted a data-directory copy");
    Ok(WriteOutcome { changed: true })
}

async fn list_copies(
    call: &Call,
    name: &NodeName,
    member: MemberId,
) -> Result<Vec<CopyInfo>, Problem> {
    call.api.core.copies(member).await.map_err(|why| {
        Kind::CopiesUnavailable.problem(format!("failed to list the copies of {name}: {why:#}"))
    })
}

async fn acknowledge_loss(call: Call) -> Result<WriteOutcome, Problem> {
    let node = call.node()?;
    Ok(call.submit(AcknowledgeLoss { node }).await?.into())
}

async fn arm(call: Call) -> Result<WriteOutcome, Problem> {
    let node = call.node()?;
    Ok(call.submit(ArmNode { node }).await?.into())
}

async fn label(call: Call, body: LabelNode) -> Result<WriteOutcome, Problem> {
    let (node, LabelNode { set, remove }) = (call.node()?, body);
    let command = commands::LabelNode { node, set, remove };
    Ok(call.submit(command).await?.into())
}

/// Ends a drain, now or after a delay. The node returns to rotation once its database is healthy,
/// which can be after the drain plan has completed.
async fn undrain(call: Call, body: Undrain) -> Result<PlanWriteResponse, Problem> {
    let node = call.node()?;
    let delay = body
        .after
        .as_deref()
        .map(|text| check_duration_range(duration(text)?, DRAIN_MAX));
    let after_ms = delay.transpose()?.unwrap_or_default().0;
    let Reply::Plan { id, .. } = call.submit(UndrainNode { node, after_ms }).await? else {
        return Err(WriteError::OutcomeUnknown.into());
    };
    Ok(read_back_plan(&call, id).await)
}

/// Accepts changes that were made to the node outside aegis-updates.
async fn clear(call: Call) -> Result<WriteOutcome, Problem> {
    let node = call.node()?;
    Ok(call.submit(ClearDrift { node }).await?.into())
}

/// Frees the slot that an unreachable host holds, without that host's confirmation.
async fn release_slot(call: Call, body: ReleaseSlot) -> Result<WriteOutcome, Problem> {
    let node = call.node()?;
    require_reason(&call, "release a slot without the host's confirmation")?;
    let command = commands::ReleaseSlot {
        node,
        host_is_off: body.host_is_off,
        // The leader overwrites this, because only it knows whether the host is reachable.
        is_reachable: true,
    };
    Ok(call.submit(command).await?.into())
}

async fn mark_down(call: Call) -> Result<WriteOutcome, Problem> {
    let node = call.node()?;
    require_reason(&call, "mark a host down")?;
    // The leader overwrites this, because only it knows whether the host is reachable.
    let is_reachable = true;
    let command = MarkNodeDown { node, is_reachable };
    Ok(call.submit(command).await?.into())
}

async fn mark_up(call: Call) -> Result<WriteOutcome, Problem> {
    let node = call.node()?;
    Ok(call.submit(MarkNodeUp { node }).await?.into())
}

fn require_reason(call: &Call, action: &str) -> Result<(), Problem> {
    if call.reason.as_deref().unwrap_or_default().trim().is_empty() {
        return Err(Kind::ReasonRequired.problem(format!("a reason is required to {action}")));
    }
    Ok(())
}
