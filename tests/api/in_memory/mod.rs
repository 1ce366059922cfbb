//! Tests the HTTP API's router against an in-memory cluster: authorization, response shapes,
//! idempotency keys, quorum loss, rate limits, event streams and unknown routes. One test also
//! validates the CLI's argument definitions.
//!
//! Requests go straight to the router. This file defines `TestServer`, which the submodules share.
//! The other API tests cover sockets and real members.

mod client_retries;
mod client_routes;
mod invalidations;
mod openapi;
mod releases;
mod response_schemas;
mod role_content;
mod streaming_body;
mod web_page;
mod withdrawn_access;

use std::iter::successors;
use std::sync::Arc;

use aegis_updates_api::PREFIX;
use aegis_updates_cli::Cli;
use aegis_updates_model::access::principal::Role;
use aegis_updates_raft::member::Unavailable;
use aegis_updates_server::testing::{
    ApiState, Limiter, Problem, ROUTES, Route, WriteError, api_router,
};
use aegis_updates_testbed::in_process::service::{InMemoryService, TTL_MS, secret_of};
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Method, Request, StatusCode};
use clap::{CommandFactory as _, Parser as _};
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tower::ServiceExt as _;

/// The real API router on top of an `InMemoryService`, which stands in for a cluster member without
/// Raft. It starts with tokens named after their roles, such as `viewer-1`.
struct TestServer {
    service: Arc<InMemoryService>,
    api: Arc<ApiState>,
}

struct TestResponse {
    status: StatusCode,
    headers: HeaderMap,
    body: Value,
}

impl TestServer {
    /// Creates a server whose rate limit is too high for a test to reach.
    fn new() -> Self {
        Self::with_rate_limit(1_000_000, 1_000_000)
    }

    fn with_rate_limit(rate: u64, burst: u64) -> Self {
        let service = InMemoryService::formed();
        let api = ApiState::with_limiter(service.clone(), Limiter::new(rate, burst));
        Self { service, api }
    }

    /// Fetches the OpenAPI document without a token.
    async fn get_document(&self) -> Value {
        let request = Request::get("/openapi.json").body(Body::empty());
        let response = api_router(&self.api)
            .oneshot(request.expect("valid request"))
            .await;
        let body = response.expect("infallible").into_body().collect().await;
        serde_json::from_slice(&body.expect("readable body").to_bytes()).expect("valid JSON")
    }

    /// Sends a request with the token of `role`, or without a token if `role` is `None`.
    async fn send(&self, role: Option<Role>, method: &str, path: &str, body: &str) -> TestResponse {
        self.send_with_header(role, method, path, body, None).await
    }

    async fn send_with_key(
        &self,
        role: Option<Role>,
        method: &str,
        path: &str,
        body: &str,
        key: Option<&str>,
    ) -> TestResponse {
        let header = key.map(|key| ("idempotency-key", key));
        self.send_with_header(role, method, path, body, header)
            .await
    }

    async fn send_with_header(
        &self,
        role: Option<Role>,
        method: &str,
        path: &str,
        body: &str,
        header: Option<(&str, &str)>,
    ) -> TestResponse {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{PREFIX}{path}"));
        if let Some(role) = role {
            request = request.header("authorization", format!("Bearer {}", secret_of(role)));
        }
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let request = request
            .body(Body::from(body.to_owned()))
            .expect("valid request");
        let response = api_router(&self.api)
            .oneshot(request)
            .await
            .expect("infallible");
        let (parts, body) = response.into_parts();
        let bytes = if parts.headers["content-type"] == "text/event-stream" {
            // An event stream may never end, so do not read it.
            Bytes::new()
        } else {
            body.collect().await.expect("readable body").to_bytes()
        };
        TestResponse {
            status: parts.status,
            headers: parts.headers,
            body: serde_json::from_slice(&bytes).unwrap_or(Value::Null),
        }
    }

    /// Sends a GET request as an administrator.
    async fn get(&self, path: &str) -> TestResponse {
        self.send_as_admin("GET", path, &json!({})).await
    }

    async fn send_as_admin(&self, method: &str, path: &str, body: &Value) -> TestResponse {
        self.send(Some(Role::Admin), method, path, &body.to_string())
            .await
    }
}

/// Returns a valid request body for creating an update plan. The first plan gets the ID `p-1`.
fn plan_body() -> Value {
    json!({
        "version": "1.1.0",
        "binary_url": "https://ok.example/aegis-1.1.0",
        "sha256": "ab".repeat(32),
        "strategy": { "allow_downtime": true },
    })
}

#[tokio::test]
async fn every_route_enforces_its_role() {
    for route in ROUTES.iter() {
        let path = sample_path(route.path);
        for role in [None].into_iter().chain(Role::ALL.map(Some)) {
            let server = TestServer::new();
            let before = server.service.journal_length();
            let response = server.send(role, route.method.as_str(), &path, "").await;
            let context = format!(
                "{} {} as {role:?}: {}",
                route.method, route.path, response.status
            );
            match role {
                None => assert_eq!(response.status, StatusCode::UNAUTHORIZED, "{context}"),
                Some(Role::Cache)
                    if path.contains("/cache/")
                        || ["/whoami", "/journal"].contains(&route.path) =>
                {
                    continue;
                }
                Some(role) if !role.includes(route.role) => {
                    assert_eq!(response.status, StatusCode::FORBIDDEN, "{context}");
                }
                Some(_) => {
                    let denied = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN];
                    assert!(!denied.contains(&response.status), "{context}");
                    assert!(!response.status.is_server_error(), "{context}");
                    continue;
                }
            }
            assert_eq!(response.body["success"], json!(false), "{context}");
            // A denied request adds nothing to the journal.
            assert_eq!(server.service.journal_length(), before, "{context}");
        }
    }
}

/// The plan, status, history and version endpoints return the fields that clients rely on.
#[tokio::test]
async fn orchestrator_api_response_shapes() {
    let server = TestServer::new();
    let created = server.send_as_admin("POST", "/plan", &plan_body()).await;
    assert_eq!(created.status, StatusCode::CREATED, "{}", created.body);
    let plan = &created.body["plan"];
    assert_eq!(
        (&created.body["success"], &plan["status"]),
        (&json!(true), &json!("Pending"))
    );
    for field in [
        "id",
        "version",
        "binary_url",
        "sha256",
        "created_at",
        "node_statuses",
    ] {
        assert!(!plan[field].is_null(), "{field}");
    }
    let response = server.get("/status/p-1").await;
    assert_eq!(
        (&response.body["plan"]["id"], &response.headers["etag"]),
        (&json!("p-1"), &"\"1\"".parse().expect("a value"))
    );
    let history = server.get("/history").await;
    assert_eq!(history.body["plans"].as_array().map(Vec::len), Some(1));
    let version = server.get("/version").await;
    assert_eq!(version.body["nodes"][0]["node_id"], json!("node-1"));
    assert!(version.headers.contains_key("x-request-id"));
}

/// Accepts a pasted `sha256sum` line and a `v` prefix, and redacts the URL's query string, which
/// may hold a secret.
#[tokio::test]
async fn plan_normalizes_input_and_redacts_url_query() {
    let server = TestServer::new();
    let mut body = plan_body();
    let digits = "ab".repeat(32);
    body["version"] = json!("v1.1.0");
    body["sha256"] = json!(format!("{digits}  aegis-1.1.0\n"));
    body["binary_url"] = json!("https://ok.example/aegis-1.1.0?sig=hunter2");
    let created = server.send_as_admin("POST", "/plan", &body).await;
    assert_eq!(created.status, StatusCode::CREATED, "{}", created.body);
    let plan = &created.body["plan"];
    assert_eq!(
        (&plan["version"], &plan["sha256"], &plan["binary_url"]),
        (
            &json!("1.1.0"),
            &json!(digits),
            &json!("https://ok.example/aegis-1.1.0?…")
        )
    );
    for path in ["/plans", "/status/p-1", "/nodes", "/journal"] {
        let response = server.get(path).await;
        assert!(!response.body.to_string().contains("hunter2"), "{path}");
    }
}

#[tokio::test]
async fn plan_suggests_only_valid_next_commands() {
    let server = TestServer::new();
    server.send_as_admin("POST", "/plan", &plan_body()).await;
    let suggested_commands = async || {
        let response = server.get("/status/p-1").await;
        response.body["plan"]["next"].clone()
    };
    assert_eq!(
        suggested_commands().await,
        json!(["plan execute p-1", "plan cancel p-1"])
    );
    let cancelled = server
        .send_as_admin("POST", "/plans/p-1/cancel", &json!({}))
        .await;
    assert_eq!(cancelled.status, StatusCode::OK, "{}", cancelled.body);
    assert_eq!(
        suggested_commands().await,
        json!([]),
        "no node ran the release, so there is nothing to roll back"
    );
}

#[tokio::test]
async fn idempotency_key_replays_write_and_rejects_different_body() {
    let server = TestServer::new();
    let body = plan_body().to_string();
    let admin = Some(Role::Admin);
    let first = server
        .send_with_key(admin, "POST", "/plan", &body, Some("k-1"))
        .await;
    let replay = server
        .send_with_key(admin, "POST", "/plan", &body, Some("k-1"))
        .await;
    assert_eq!(first.body["plan"]["id"], replay.body["plan"]["id"]);
    let other = body.replace("1.1.0", "1.2.0");
    let refused = server
        .send_with_key(admin, "POST", "/plan", &other, Some("k-1"))
        .await;
    assert_eq!(refused.body["code"], json!("idempotency_key_reused"));
    // A replayed token creation returns the same ID, but does not reveal the secret again.
    let token = "{\"role\":\"viewer\"}";
    let created = server
        .send_with_key(admin, "POST", "/tokens", token, Some("k-2"))
        .await;
    assert!(created.body["secret"].is_string(), "{}", created.body);
    let replayed = server
        .send_with_key(admin, "POST", "/tokens", token, Some("k-2"))
        .await;
    assert_eq!(
        (&replayed.body["secret"], &replayed.body["id"]),
        (&Value::Null, &created.body["id"])
    );
}

#[tokio::test]
async fn without_leader_writes_fail_and_local_reads_work() {
    // The match is exhaustive, so a new `Unavailable` variant must be added to this chain.
    let code_and_next = |reason| match reason {
        Unavailable::QuorumLost => ("quorum_lost", Some(Unavailable::NoLeader)),
        Unavailable::NoLeader => ("no_leader", Some(Unavailable::ShuttingDown)),
        Unavailable::ShuttingDown => ("shutting_down", None),
    };
    for reason in successors(Some(Unavailable::QuorumLost), |reason| {
        code_and_next(*reason).1
    }) {
        let (code, _) = code_and_next(reason);
        let server = TestServer::new();
        server.service.set_unavailable(reason);
        let response = server.send_as_admin("POST", "/plan", &plan_body()).await;
        assert_eq!(
            (response.status.as_u16(), &response.body["code"]),
            (503, &json!(code))
        );
        assert!(response.headers.contains_key("retry-after"));
        let local = server.get("/nodes?consistency=local").await;
        // `InMemoryService` reports a fixed staleness.
        assert_eq!(
            (local.status.as_u16(), &local.body["stale_ms"]),
            (200, &json!(1_500))
        );
    }
}

#[test]
fn unknown_outcome_has_its_own_error_code() {
    let response = Problem::from(WriteError::OutcomeUnknown);
    assert_eq!(
        (response.status.as_u16(), &*response.body.code),
        (503, "outcome_unknown")
    );
    assert!(
        response.body.remedy.contains("Idempotency-Key"),
        "{response:?}"
    );
    assert!(response.retry_after_s.is_some());
}

#[tokio::test]
async fn committed_token_is_returned_despite_quorum_loss() {
    let server = TestServer::new();
    server
        .service
        .set_unavailable_after_write(Unavailable::QuorumLost);
    let body = json!({ "id": "made", "role": "viewer" });
    let created = server.send_as_admin("POST", "/tokens", &body).await;
    assert_eq!(created.status, 201, "{}", created.body);
    let local = server.get("/tokens?consistency=local").await;
    let local = local.body["tokens"].to_string();
    assert!(local.contains("\"made\""), "{local}");
}

#[tokio::test(start_paused = true)]
async fn list_of_plans_does_not_outwait_a_frozen_leader() {
    let server = TestServer::new();
    server
        .service
        .delay_hosts(std::time::Duration::from_secs(3));
    let listed = server.get("/plans").await;
    assert_eq!(listed.body["code"], "quorum_lost");
}

#[tokio::test]
async fn rate_limit_is_per_principal() {
    // One request per second, with a burst of three.
    let server = TestServer::with_rate_limit(1, 3);
    for _ in 0..3 {
        let response = server.send(Some(Role::Viewer), "GET", "/whoami", "").await;
        assert_eq!(response.status, StatusCode::OK);
    }
    // The limiter refills one request per second, so even a slow machine hits the limit within 50.
    let mut refused = None;
    for _ in 0..50 {
        let response = server.send(Some(Role::Viewer), "GET", "/whoami", "").await;
        refused = (response.status == StatusCode::TOO_MANY_REQUESTS).then_some(response);
        if refused.is_some() {
            break;
        }
    }
    let refused = refused.expect("the limit is reached");
    assert_eq!(refused.body["code"], json!("rate_limited"));
    assert!(refused.headers.contains_key("retry-after"));
    let other = server
        .send(Some(Role::Operator), "GET", "/whoami", "")
        .await;
    assert_eq!(other.status, StatusCode::OK);
}

/// A database node that caches other nodes' rows uses this stream to drop them promptly.
#[tokio::test]
async fn cache_stream_reports_invalidations() {
    let server = TestServer::new();
    let token = format!("Bearer {}", secret_of(Role::Viewer));
    let request = Request::builder().uri(format!("{PREFIX}/cache/events"));
    let request = request.header("authorization", token).body(Body::empty());
    let opened = api_router(&server.api)
        .oneshot(request.expect("valid request"))
        .await;
    let mut response = opened.expect("infallible").into_body().into_data_stream();
    let body = json!({ "keys": ["row 1"], "epoch": 4 });
    server
        .send_as_admin("POST", "/cache/invalidations", &body)
        .await;
    let first = response.next().await.expect("an event").expect("bytes");
    let first = String::from_utf8(first.to_vec()).expect("text");
    assert!(first.contains(r#""keys":["row 1"]"#), "{first}");
}

/// A stream closes at the first event after its token is revoked.
#[tokio::test]
async fn revoking_token_closes_its_streams() {
    let server = TestServer::new();
    server.send_as_admin("POST", "/plan", &plan_body()).await;
    let request = Request::builder()
        .uri(format!("{PREFIX}/plans/p-1/events"))
        .header(
            "authorization",
            format!("Bearer {}", secret_of(Role::Viewer)),
        )
        .body(Body::empty())
        .expect("valid request");
    let opened = api_router(&server.api)
        .oneshot(request)
        .await
        .expect("infallible");
    assert_eq!(opened.status(), StatusCode::OK);
    let mut response = opened.into_body().into_data_stream();
    let first = response.next().await.expect("an event").expect("bytes");
    assert!(!first.is_empty());
    server
        .send_as_admin("DELETE", "/tokens/viewer-1", &json!({}))
        .await;
    let mut rest = Vec::new();
    while let Some(event) = response.next().await {
        rest.extend_from_slice(&event.expect("bytes"));
    }
    let rest = String::from_utf8(rest).expect("text");
    // An `end` event would wrongly tell the client that the plan has finished.
    assert!(!rest.contains("event: end"), "{rest}");
}

#[tokio::test]
async fn revoked_token_is_rejected() {
    let server = TestServer::new();
    // Use the token first, so that a stale authentication cache would fail the test.
    let used = server.send(Some(Role::Viewer), "GET", "/whoami", "").await;
    assert_eq!(used.status, StatusCode::OK);
    assert_eq!(
        server
            .send_as_admin("DELETE", "/tokens/viewer-1", &json!({}))
            .await
            .status,
        StatusCode::OK
    );
    let response = server.send(Some(Role::Viewer), "GET", "/whoami", "").await;
    assert_eq!(response.status, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn token_expires_without_new_log_entries() {
    let server = TestServer::new();
    server.service.advance_clock(TTL_MS - 1);
    let response = server.send(Some(Role::Viewer), "GET", "/whoami", "").await;
    assert_eq!(response.status, StatusCode::OK);
    server.service.advance_clock(1);
    let response = server.send(Some(Role::Viewer), "GET", "/whoami", "").await;
    assert_eq!(response.status, StatusCode::UNAUTHORIZED);
    assert_eq!(response.body["code"], json!("unauthorized"));
}

/// The route table defines the whole router. Any other method or path returns 405 or 404.
#[tokio::test]
async fn unlisted_routes_return_404_or_405() {
    let methods = ["GET", "POST", "PUT", "PATCH", "DELETE"];
    let is_listed = |path: &str, method: &str| {
        let is_same_route = |route: &&Route| route.path == path && route.method.as_str() == method;
        ROUTES.iter().any(|route| is_same_route(&route))
    };
    let server = TestServer::new();
    for route in ROUTES.iter() {
        let path = sample_path(route.path);
        for method in methods {
            if !is_listed(route.path, method) {
                let response = server.send(Some(Role::Admin), method, &path, "").await;
                assert_eq!(
                    response.status,
                    StatusCode::METHOD_NOT_ALLOWED,
                    "{method} {path}"
                );
            }
        }
        // A longer path is unknown, unless it happens to match another route.
        for path in [format!("{path}/"), format!("{path}/x")] {
            let is_sample_path = ROUTES.iter().any(|other| sample_path(other.path) == path);
            let matches_route = ROUTES
                .iter()
                .any(|other| matches_pattern(other.path, &path));
            if !is_sample_path && !matches_route {
                let response = server.send(Some(Role::Admin), "GET", &path, "").await;
                assert_eq!(response.status, StatusCode::NOT_FOUND, "{path}");
            }
        }
    }
}

/// Replaces the parameters of a route pattern with sample values.
fn sample_path(path: &str) -> String {
    let path = path.replace("{id}", "p-9").replace("{node}", "node-9");
    path.replace("{token}", "token-9")
}

/// Returns whether `path` matches a route pattern, in which a `{parameter}` matches any non-empty
/// segment.
fn matches_pattern(pattern: &str, path: &str) -> bool {
    let (pattern, path): (Vec<_>, Vec<_>) =
        (pattern.split('/').collect(), path.split('/').collect());
    let segment_matches = |(expected, actual): (&&str, &&str)| {
        expected == actual || (expected.starts_with('{') && !actual.is_empty())
    };
    pattern.len() == path.len() && pattern.iter().zip(&path).all(segment_matches)
}

#[test]
fn routes_are_unique_and_require_a_client_role() {
    let mut unique_routes: Vec<(&Method, &str)> = ROUTES
        .iter()
        .map(|route| (&route.method, route.path))
        .collect();
    let route_count = unique_routes.len();
    unique_routes.sort_by_key(|(method, path)| (method.as_str(), *path));
    unique_routes.dedup();
    assert_eq!(unique_routes.len(), route_count);
    assert!(ROUTES.iter().all(|route| route.role != Role::Node));
}

/// clap detects name clashes only when a subcommand is used, unless `debug_assert` checks them all.
#[test]
fn cli_definition_is_valid() {
    Cli::command().debug_assert();
    let sha256 = "ab".repeat(32);
    let roll = [
        "aegis-updates",
        "roll",
        "1.1.0",
        "--url",
        "https://x/y",
        "--sha256",
        &sha256,
    ];
    assert!(Cli::try_parse_from(roll).is_ok());
    assert!(Cli::try_parse_from(["aegis-updates", "roll"]).is_err());
    let url_only = ["aegis-updates", "roll", "1.1.0", "--url", "https://a/b"];
    assert!(Cli::try_parse_from(url_only).is_ok());
}
