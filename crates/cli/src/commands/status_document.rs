//! Builds the JSON and YAML output of `status` and `explain`: the cluster summary, with details of
//! the current plan and the nodes.
//!
//! The details come from additional requests. If one fails, the command still prints the summary.

use aegis_updates_api::nodes::Nodes;
use aegis_updates_api::plan::Plan;
use aegis_updates_api::summary::Summary;
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output;
use crate::plan_lookup::active_or_newest;
use crate::session::Session;

/// Returns the summary with the current `plan`, and with the fields of `node list` in each node.
pub(crate) async fn status(session: &Session, summary: &Summary) -> Value {
    let mut document = output::value(summary);
    if let Ok(plan) = current_plan(session).await {
        add_missing(&mut document, json!({ "plan": plan }));
    }
    if let Ok(Nodes { nodes, .. }) = session.client.nodes().await {
        for node in nodes {
            let index = summary.nodes.iter().position(|row| row.node == node.node);
            if let Some(index) = index {
                add_missing(&mut document["nodes"][index], output::value(&node));
            }
        }
    }
    document
}

/// Returns the summary with the current plan's ID, status and detail.
pub(crate) async fn explain(session: &Session, summary: &Summary) -> Value {
    let mut document = output::value(summary);
    if let Ok(Some(plan)) = current_plan(session).await {
        let fields = json!({ "plan": plan.id, "status": plan.status, "detail": plan.detail });
        add_missing(&mut document, fields);
    }
    document
}

async fn current_plan(session: &Session) -> Result<Option<Plan>, Failure> {
    active_or_newest(session, &session.client.cluster().await?).await
}

/// Copies the fields of `source` that `target` does not have.
fn add_missing(target: &mut Value, source: Value) {
    if let (Value::Object(target), Value::Object(source)) = (target, source) {
        for (name, value) in source {
            target.entry(name).or_insert(value);
        }
    }
}
