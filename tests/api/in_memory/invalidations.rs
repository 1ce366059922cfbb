//! Tests that cache invalidations leave the caller's idempotency keys for other writes.

use aegis_updates_api::member::Consistency;
use aegis_updates_model::access::principal::Role;
use serde_json::json;

use super::TestServer;

#[tokio::test]
async fn invalidation_stores_no_idempotency_key() {
    let server = TestServer::new();
    let body = json!({ "keys": ["prices"], "epoch": 4 }).to_string();
    for changed in [true, false] {
        let response = server
            .send_with_key(
                Some(Role::Operator),
                "POST",
                "/cache/invalidations",
                &body,
                Some("once"),
            )
            .await;
        assert_eq!(response.body["changed"], changed, "{}", response.body);
    }
    let read = server.api.core.read(Consistency::Local).await.unwrap();
    assert_eq!(read.state.requests.len(), 0);
}
