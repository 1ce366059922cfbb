//! Tests API compatibility with the updater that is built into the Aegis database. Scripts written
//! for it must find the routes, fields and outcomes that they expect.

use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn original_routes_have_upstream_fields_and_report_failure() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let (api, api_address) = (&cluster.api, cluster.hosts[0].ports.api.address());
    // `/version` identifies the node and its version.
    let version = aegis_updates_testbed::support::wait::wait_for(
        WAIT_TIMEOUT,
        "n1 reports its version",
        async || {
            let body = api
                .request(&api_address, "GET", "/version", None, None)
                .await
                .ok()?
                .body;
            (body["agree"] == true && body["version"] == "1.0.0").then_some(body)
        },
    )
    .await;
    assert_eq!([&version["node_id"], &version["node_name"]], ["n1", "n1"]);

    // The status of an unknown plan ID is 404.
    let unknown_plan_path = "/status/123e4567-e89b-12d3-a456-426614174000";
    assert_eq!(
        api.request(&api_address, "GET", unknown_plan_path, None, None)
            .await
            .unwrap()
            .status,
        404
    );

    // A plan with a wrong digest can be created, and `/execute` then reports its failure.
    let (_, url) = cluster.publish_healthy("1.1.0", "new").await;
    let wrong_digest = json!({ "version": "1.1.0", "binary_url": url, "sha256": "0".repeat(64) });
    let created = api
        .post("/plan", &wrong_digest, "create", WAIT_TIMEOUT)
        .await
        .unwrap();
    let pending = json!({ "n1": "Pending", "n2": "Pending", "n3": "Pending" });
    assert_eq!(created["plan"]["node_statuses"], pending);

    let execute = json!({ "plan_id": created["plan"]["id"] });
    let executed = api
        .request(
            &api_address,
            "POST",
            "/execute?wait=true",
            Some(&execute),
            None,
        )
        .await
        .unwrap()
        .body;
    assert_eq!(executed["success"], false, "{executed}");
    assert!(
        executed["message"]
            .as_str()
            .unwrap()
            .starts_with("plan p-1 is Failed: "),
        "{executed}"
    );
}
