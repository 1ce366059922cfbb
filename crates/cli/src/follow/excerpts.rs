//! Fetches and prints the output of a plan's failures. Only the hosts have it, and only an operator
//! may read it.

use std::time::Duration;

use aegis_updates_api::client::LogQuery;
use aegis_updates_api::nodes::{DatabaseLog, Excerpt};
use aegis_updates_api::plan::{NodeStatus, Plan, PlanNode};
use aegis_updates_api::timestamp::wall_ms;
use aegis_updates_model::base::failure::Class;
use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;

use crate::output::term::remark;
use crate::session::Session;

/// An unreachable host delays the plan's result by at most this long.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_REQUESTS: usize = 8;

/// Prints what the failed nodes have kept since the plan was created. Prints nothing for a viewer.
pub(super) async fn print_for_plan(session: &Session, plan: &Plan) {
    let nodes = plan.nodes.iter().filter(|it| may_have_failed(it, plan));
    let names = Vec::from_iter(nodes.map(|it| it.node.to_string()));
    let logs: Vec<(String, Vec<Excerpt>)> = stream::iter(names)
        .map(|node| fetch(session, node))
        .buffer_unordered(CONCURRENT_REQUESTS)
        .take_until(sleep(FETCH_TIMEOUT))
        .collect()
        .await;
    let created_ms = plan.created_at.as_deref().and_then(wall_ms);
    let mut printed: Vec<&str> = Vec::new();
    for (node, excerpts) in &logs {
        for excerpt in excerpts {
            let is_recent = excerpt.recorded_at.as_deref().and_then(wall_ms) >= created_ms;
            // A bad release fails in the same way on every node.
            if is_recent && !printed.contains(&excerpt.source.as_str()) {
                printed.push(&excerpt.source);
                print(node, excerpt);
            }
        }
    }
}

/// Prints an excerpt to stderr. Its lines stay whole, so that they can be searched for.
pub(crate) fn print(node: &str, excerpt: &Excerpt) {
    let time = excerpt.recorded_at.as_deref().unwrap_or("an unknown time");
    remark(&format!(
        "Output of {} on {node}, at {time}:",
        excerpt.source
    ));
    for line in &excerpt.lines {
        remark(&format!("    │ {line}"));
    }
}

async fn fetch(session: &Session, node: String) -> (String, Vec<Excerpt>) {
    let query = LogQuery { limit: 1 };
    let log: Result<DatabaseLog, _> = session.client.node_logs(&node, &query).await;
    (node, log.map(|it| it.excerpts).unwrap_or_default())
}

/// After a rollback of the whole plan, the node that caused it looks like the others.
fn may_have_failed(node: &PlanNode, plan: &Plan) -> bool {
    let is_rolled_back = matches!(
        node.status,
        NodeStatus::RollingBack | NodeStatus::RolledBack
    );
    let class = node.class.or(plan.turned_for.filter(|_| is_rolled_back));
    class.is_some_and(|it| it != Class::ManualRollbackRequested)
}
