//! Helpers for the crash tests: look up a host, and start a plan for a single node.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::scenarios;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::json;

pub fn host<'a>(cluster: &'a Cluster, name: &str) -> &'a Host {
    cluster.host(name).unwrap()
}

/// Creates a plan for `node` only, and executes it as soon as the safety checks pass.
pub async fn start_plan(cluster: &Cluster, release: &Release, url: &str, node: &str) -> PlanId {
    let mut body = scenarios::plan_body(cluster, release, url, OnNodeFailure::RollbackNode);
    body["nodes"] = json!([node]);
    // Retry, because the cluster may have no quorum while members are being killed.
    wait_for(WAIT_TIMEOUT, "the plan starts", async || {
        let key = format!("create-{}", release.version);
        cluster.api.start_plan(&body, &key).await.ok()
    })
    .await
}
