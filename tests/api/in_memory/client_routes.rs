//! Tests that the client's typed methods match the server's routes, and what they send.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_api::client::{
    self, Client, ClientSettings, Endpoint, Error, JournalQuery, LogQuery, PlanQuery,
};
use aegis_updates_api::problem::Problem;
use aegis_updates_server::testing::{ROUTES, serve_tcp};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::{Json, Router};
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const JSON: &str = "application/json";

#[test]
fn client_methods_match_the_route_table() {
    let mut served = BTreeSet::new();
    // Only a browser can use a session cookie.
    for route in ROUTES.iter().filter(|route| route.path != "/session") {
        let mut body = (route.body.name)();
        if body == "EmptyBody" || route.body_media_type != JSON {
            body.clear();
        }
        let response = (route.response.body.name)();
        let response = match response.as_str() {
            _ if route.response.media_type != JSON => "Response",
            // The client reads only the `plan` field.
            "Executed" => "PlanWriteResponse",
            name => name,
        };
        let describe =
            |body: &str| format!("{} {}({body}) -> {response}", route.method, route.path);
        served.insert(describe(&body));
        // These bodies have no required field, and a second method sends `{}`.
        if matches!(body.as_str(), "Resume" | "Undrain") {
            served.insert(describe(""));
        }
    }
    let called: BTreeSet<String> = client::ROUTES
        .iter()
        .map(|route| {
            let (method, path) = (route.method, route.path);
            format!("{method} {path}({}) -> {}", route.body, route.response)
        })
        .collect();
    let only_server: Vec<_> = served.difference(&called).collect();
    let only_client: Vec<_> = called.difference(&served).collect();
    assert!(
        only_server.is_empty() && only_client.is_empty(),
        "only in the server: {only_server:#?}\nonly in the client: {only_client:#?}"
    );
}

/// Rejects a request with an error that lists its method, path, idempotency key and body.
async fn echo(
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, Json<Problem>) {
    let key = headers.get("idempotency-key");
    let key = key.and_then(|key| key.to_str().ok()).unwrap_or_default();
    let problem = Problem {
        success: false,
        error: format!("{method} {uri} {key} {body}").replace(aegis_updates_api::PREFIX, ""),
        code: "echo".to_owned(),
        details: json!({}),
        remedy: String::new(),
    };
    (StatusCode::BAD_REQUEST, Json(problem))
}

#[track_caller]
fn assert_sent<T>(outcome: Result<T, Error>, expected: &str) {
    match outcome.err() {
        Some(Error::Refused(echoed)) => assert_eq!(echoed.body.error.trim_end(), expected),
        other => panic!("the request was not echoed: {other:?}"),
    }
}

#[tokio::test]
async fn client_methods_encode_paths_queries_and_keys() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let stop = CancellationToken::new();
    let router = Router::new().fallback(echo);
    let server_task = tokio::spawn(serve_tcp(listener, None, router, stop.clone()));
    let client = Client::new(ClientSettings {
        endpoints: vec![Endpoint::Url(format!("http://{address}"))],
        timeout: Duration::from_secs(30),
        request_key: Some("key".to_owned()),
        ..ClientSettings::default()
    })
    .unwrap();

    assert_sent(client.plans(&PlanQuery::default()).await, "GET /plans");
    let query = PlanQuery {
        limit: Some(5),
        status: Some("Pending".to_owned()),
        cursor: "p-7".parse().ok(),
    };
    assert_sent(
        client.plans(&query).await,
        "GET /plans?limit=5&status=Pending&cursor=p-7",
    );
    let query = JournalQuery {
        params: vec![("by", "a&b".to_owned())],
        cursor: None,
    };
    assert_sent(client.journal(&query).await, "GET /journal?by=a%26b");
    assert_sent(
        client.node_logs("db1", &LogQuery { limit: 3 }).await,
        "GET /nodes/db1/logs?limit=3",
    );
    assert_sent(client.cached_value("a /b").await, "GET /cache/a%20%2Fb");
    assert_sent(
        client.release_hold_of("a/").await,
        "DELETE /holds/%61%2F key",
    );
    assert_sent(
        client.skip_node("p-1", "db1").await,
        "POST /plans/p-1/nodes/db1/skip key {}",
    );
    assert_sent(
        client
            .resume_plan_keyed("p-1", Some("own".to_owned()))
            .await,
        "POST /plans/p-1/resume own {}",
    );
    stop.cancel();
    server_task.await.unwrap();
}
