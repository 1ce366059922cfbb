//! Tests a Prometheus check against a server that requires a token and a tenant header.

use std::time::Duration;

use aegis_updates_host::testing::Check;
use aegis_updates_testbed::support::origin::{Mode, Origin};

#[tokio::test]
async fn query_carries_the_configured_headers() {
    let (server, headers) = (
        Origin::start().await,
        tempfile::NamedTempFile::new().unwrap(),
    );
    let result = r#"{"status": "success", "data": {"resultType": "vector", "result": [{"metric": {}, "value": [1, "0"]}]}}"#;
    server.serve("api/v1/query?query=up", result.into(), Mode::Normal);
    std::fs::write(
        &headers,
        "# Mimir\nAuthorization: Bearer horse\nX-Scope-OrgID: team\n",
    )
    .unwrap();
    let check = Check {
        prometheus: Some(server.url("")),
        query: Some("up".to_owned()),
        most: Some(1.0),
        headers_file: Some(headers.path().to_owned()),
        ..Check::default()
    };
    check.run("n1", Duration::from_secs(10)).await.unwrap();
    let sent = server.request_heads().to_lowercase();
    assert!(sent.contains("authorization: bearer horse") && sent.contains("x-scope-orgid: team"));
}
