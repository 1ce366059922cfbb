//! Keeps the JSON and YAML output of `status` and `explain` compatible with scripts that were
//! written for an earlier release.
//!
//! Both commands print the cluster summary, and this module adds the older fields to it. They come
//! from additional requests. If one of those requests fails, the command still prints the summary.

use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::nodes::Nodes;
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{ExplainedWait, Explanation};
use aegis_updates_api::summary::Summary;
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output;
use crate::plan_lookup::active_or_newest;
use crate::session::Session;

/// Returns the summary with the current `plan`, and with the fields of `node list` in each node.
pub(crate) async fn status(session: &Session, summary: &Summary) -> Value {
    let mut document = output::value(summary);
    if let Ok((_, plan)) = current_plan(session).await {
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

/// Returns the summary with the fields of `plan explain` for the current plan.
pub(crate) async fn explain(session: &Session, summary: &Summary) -> Value {
    let mut document = output::value(summary);
    let Ok((cluster, Some(plan))) = current_plan(session).await else {
        return document;
    };
    let waits = summary.waits.iter().cloned();
    let waits = waits.map(|wait| ExplainedWait::new(wait, cluster.run_ms));
    let explanation = Explanation {
        plan: plan.id,
        status: plan.status,
        detail: plan.detail,
        waits: waits.collect(),
        stale_ms: summary.stale_ms,
    };
    // Replace the waits with copies that also have the deprecated fields.
    document["waits"] = output::value(&explanation.waits);
    add_missing(&mut document, output::value(&explanation));
    document
}

async fn current_plan(session: &Session) -> Result<(Cluster, Option<Plan>), Failure> {
    let cluster: Cluster = session.client.cluster().await?;
    let plan = active_or_newest(session, &cluster).await?;
    Ok((cluster, plan))
}

/// Copies the fields of `source` that `target` does not have.
fn add_missing(target: &mut Value, source: Value) {
    if let (Value::Object(target), Value::Object(source)) = (target, source) {
        for (name, value) in source {
            target.entry(name).or_insert(value);
        }
    }
}
