//! Tests the route that replaces one member with another.

use aegis_updates_server::testing::Limiter;
use aegis_updates_testbed::in_process::fixtures::node_name;
use aegis_updates_testbed::in_process::rig::Rig;
use serde_json::json;

use crate::client_rejections::ApiRequest;

/// The old node is the last voter, and the voter limit prevents the promotion of the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_replacement_leaves_the_scopes_unchanged() {
    let rig = Rig::with_voters_max(2, 1).await;
    let address = rig.listen(Limiter::default()).await;
    let scope = ApiRequest::put("/scopes/payments", json!({ "nodes": ["node-1"] }));
    scope.send(&address).await;
    let body = json!({ "old": "node-1", "new": "node-2" });
    let request = ApiRequest::post("/cluster/replacements", body);
    let response = request.send(&address).await;
    assert!(response.status >= 400, "{}", response.status);
    let state = rig.state();
    let scope = state.scopes.values().next().unwrap();
    assert_eq!(scope.nodes, [node_name(1)].into());
    rig.shutdown().await;
}
