//! Tests the HTTP router against an in-memory cluster: authorization, malformed requests and
//! response shapes.
//!
//! Requests go straight to the router. The other API tests cover sockets and real members.

mod client;
mod conforming;
mod document;
mod page;
mod releases;
mod stream;

use std::iter::successors;
use std::sync::Arc;

use aegis_updates_api::PREFIX;
use aegis_updates_cli::Cli;
use aegis_updates_core::access::principal::Role;
use aegis_updates_server::control::service::{Unavailable, WriteError};
use aegis_updates_server::http::api::Api;
use aegis_updates_server::http::error::Problem;
use aegis_updates_server::http::middleware::limiter::Limiter;
use aegis_updates_server::http::route::Route;
use aegis_updates_server::http::router::{ROUTES, router};
use aegis_updates_testbed::in_process::memory::{Core, TTL_MS, secret_of};
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Method, Request, StatusCode};
use clap::{CommandFactory as _, Parser as _};
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tower::ServiceExt as _;

/// The real API router on top of an `InMemoryService`.
struct Face {
    core: Arc<Core>,
    api: Arc<Api>,
}

struct Told {
    status: StatusCode,
    headers: HeaderMap,
    body: Value,
}

impl Face {
    fn new() -> Self {
        Self::limited(1_000_000, 1_000_000)
    }

    fn limited(rate: u64, burst: u64) -> Self {
        let core = Core::formed();
        let api = Api::with_limiter(core.clone(), Limiter::new(rate, burst));
        Self { core, api }
    }

    /// Fetches the OpenAPI document without a token.
    async fn get_document(&self) -> Value {
        let request = Request::get("/openapi.json").body(Body::empty());
        let response = router(&self.api).oneshot(request.expect("a request")).await;
        let body = response.expect("infallible").into_body().collect().await;
        serde_json::from_slice(&body.expect("a body").to_bytes()).expect("it is JSON")
    }

    async fn ask(&self, role: Option<Role>, method: &str, path: &str, body: &str) -> Told {
        self.with(role, method, path, body, None).await
    }

    async fn keyed(
        &self,
        role: Option<Role>,
        method: &str,
        path: &str,
        body: &str,
        key: Option<&str>,
    ) -> Told {
        let header = key.map(|key| ("idempotency-key", key));
        self.with(role, method, path, body, header).await
    }

    async fn with(
        &self,
        role: Option<Role>,
        method: &str,
        path: &str,
        body: &str,
        header: Option<(&str, &str)>,
    ) -> Told {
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
            .expect("a request");
        let response = router(&self.api)
            .oneshot(request)
            .await
            .expect("infallible");
        let (parts, body) = response.into_parts();
        let bytes = if parts.headers["content-type"] == "text/event-stream" {
            // An event stream may never end, so do not read it.
            Bytes::new()
        } else {
            body.collect().await.expect("a body").to_bytes()
        };
        Told {
            status: parts.status,
            headers: parts.headers,
            body: serde_json::from_slice(&bytes).unwrap_or(Value::Null),
        }
    }

    async fn admin(&self, method: &str, path: &str, body: &Value) -> Told {
        self.ask(Some(Role::Admin), method, path, &body.to_string())
            .await
    }
}

fn plan_body() -> Value {
    json!({
        "version": "1.1.0",
        "binary_url": "https://ok.example/aegis-1.1.0",
        "sha256": "ab".repeat(32),
        "strategy": { "allow_downtime": true },
    })
}

#[tokio::test]
async fn every_route_for_every_role() {
    for route in ROUTES.iter() {
        let path = concrete(route.path);
        for role in [None].into_iter().chain(Role::ALL.map(Some)) {
            let face = Face::new();
            let before = face.core.journal_length();
            let told = face.ask(role, route.method.as_str(), &path, "").await;
            let what = format!(
                "{} {} as {role:?}: {}",
                route.method, route.path, told.status
            );
            match role {
                None => assert_eq!(told.status, StatusCode::UNAUTHORIZED, "{what}"),
                Some(role) if !role.includes(route.role) => {
                    assert_eq!(told.status, StatusCode::FORBIDDEN, "{what}");
                }
                Some(_) => {
                    let kept_out = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN];
                    assert!(!kept_out.contains(&told.status), "{what}");
                    assert!(!told.status.is_server_error(), "{what}");
                    continue;
                }
            }
            assert_eq!(told.body["success"], json!(false), "{what}");
            assert_eq!(face.core.journal_length(), before, "{what}");
        }
    }
}

#[tokio::test]
async fn the_first_seed_s_shapes() {
    let face = Face::new();
    let made = face.admin("POST", "/plan", &plan_body()).await;
    assert_eq!(made.status, StatusCode::CREATED, "{}", made.body);
    let plan = &made.body["plan"];
    assert_eq!(
        (&made.body["success"], &plan["status"]),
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
    let shown = face.admin("GET", "/status/p-1", &json!({})).await;
    assert_eq!(
        (&shown.body["plan"]["id"], &shown.headers["etag"]),
        (&json!("p-1"), &"\"1\"".parse().expect("a value"))
    );
    let history = face.admin("GET", "/history", &json!({})).await;
    assert_eq!(history.body["plans"].as_array().map(Vec::len), Some(1));
    let version = face.admin("GET", "/version", &json!({})).await;
    assert_eq!(version.body["nodes"][0]["node_id"], json!("node-1"));
    assert!(version.headers.contains_key("x-request-id"));
}

/// Accepts a pasted `sha256sum` line and a `v` prefix, and redacts the URL's query string, which
/// may hold a secret.
#[tokio::test]
async fn pasted_digest_and_version_are_taken_and_a_signature_is_not_shown() {
    let face = Face::new();
    let mut body = plan_body();
    let digits = "ab".repeat(32);
    body["version"] = json!("v1.1.0");
    body["sha256"] = json!(format!("{digits}  aegis-1.1.0\n"));
    body["binary_url"] = json!("https://ok.example/aegis-1.1.0?sig=horse");
    let made = face.admin("POST", "/plan", &body).await;
    assert_eq!(made.status, StatusCode::CREATED, "{}", made.body);
    let plan = &made.body["plan"];
    assert_eq!(
        (&plan["version"], &plan["sha256"], &plan["binary_url"]),
        (
            &json!("1.1.0"),
            &json!(digits),
            &json!("https://ok.example/aegis-1.1.0?…")
        )
    );
    for path in ["/plans", "/status/p-1", "/nodes", "/journal"] {
        let told = face.admin("GET", path, &json!({})).await;
        assert!(!told.body.to_string().contains("horse"), "{path}");
    }
}

#[tokio::test]
async fn a_plan_offers_only_what_would_be_accepted() {
    let face = Face::new();
    face.admin("POST", "/plan", &plan_body()).await;
    let offered = async || {
        let shown = face.admin("GET", "/status/p-1", &json!({})).await;
        shown.body["plan"]["next"].clone()
    };
    assert_eq!(
        offered().await,
        json!(["plan execute p-1", "plan cancel p-1"])
    );
    let cancelled = face.admin("POST", "/plans/p-1/cancel", &json!({})).await;
    assert_eq!(cancelled.status, StatusCode::OK, "{}", cancelled.body);
    assert_eq!(
        offered().await,
        json!([]),
        "no node ran the release, so there is nothing to roll back"
    );
}

#[tokio::test]
async fn a_key_makes_a_write_repeatable_and_another_body_is_refused() {
    let face = Face::new();
    let body = plan_body().to_string();
    let admin = Some(Role::Admin);
    let first = face.keyed(admin, "POST", "/plan", &body, Some("k-1")).await;
    let again = face.keyed(admin, "POST", "/plan", &body, Some("k-1")).await;
    assert_eq!(first.body["plan"]["id"], again.body["plan"]["id"]);
    let other = body.replace("1.1.0", "1.2.0");
    let refused = face
        .keyed(admin, "POST", "/plan", &other, Some("k-1"))
        .await;
    assert_eq!(refused.body["code"], json!("idempotency_key_reused"));
    let token = "{\"role\":\"viewer\"}";
    let made = face
        .keyed(admin, "POST", "/tokens", token, Some("k-2"))
        .await;
    assert!(made.body["secret"].is_string(), "{}", made.body);
    let replayed = face
        .keyed(admin, "POST", "/tokens", token, Some("k-2"))
        .await;
    assert_eq!(
        (&replayed.body["secret"], &replayed.body["id"]),
        (&Value::Null, &made.body["id"])
    );
}

#[tokio::test]
async fn without_a_leader_writes_say_so_and_local_reads_work() {
    // The match is exhaustive, so a new `Unavailable` variant must be added to this chain.
    let told_as = |how| match how {
        Unavailable::QuorumLost => ("quorum_lost", Some(Unavailable::NoLeader)),
        Unavailable::NoLeader => ("no_leader", Some(Unavailable::ShuttingDown)),
        Unavailable::ShuttingDown => ("shutting_down", None),
    };
    for how in successors(Some(Unavailable::QuorumLost), |how| told_as(*how).1) {
        let (code, _) = told_as(how);
        let face = Face::new();
        face.core.lose(how);
        let told = face.admin("POST", "/plan", &plan_body()).await;
        assert_eq!(
            (told.status.as_u16(), &told.body["code"]),
            (503, &json!(code))
        );
        assert!(told.headers.contains_key("retry-after"));
        let local = face
            .admin("GET", "/nodes?consistency=local", &json!({}))
            .await;
        assert_eq!(
            (local.status.as_u16(), &local.body["stale_ms"]),
            (200, &json!(1_500))
        );
    }
}

#[test]
fn an_unknown_outcome_is_told_apart_from_what_was_not_written() {
    let told = Problem::from(WriteError::OutcomeUnknown);
    assert_eq!(
        (told.status.as_u16(), &*told.body.code),
        (503, "outcome_unknown")
    );
    assert!(told.body.remedy.contains("Idempotency-Key"), "{told:?}");
    assert!(told.retry_after_s.is_some());
}

#[tokio::test]
async fn a_token_that_was_made_is_not_denied_when_the_quorum_goes() {
    let face = Face::new();
    face.core.lose_after_a_write(Unavailable::QuorumLost);
    let body = json!({ "id": "made", "role": "viewer" });
    let made = face.admin("POST", "/tokens", &body).await;
    assert_eq!(made.status, 201, "{}", made.body);
    let local = face
        .admin("GET", "/tokens?consistency=local", &json!({}))
        .await;
    let local = local.body["tokens"].to_string();
    assert!(local.contains("\"made\""), "{local}");
}

#[tokio::test]
async fn one_principal_s_flood_is_told_to_wait_and_others_are_served() {
    let face = Face::limited(1, 3);
    for _ in 0..3 {
        let told = face.ask(Some(Role::Viewer), "GET", "/whoami", "").await;
        assert_eq!(told.status, StatusCode::OK);
    }
    // The limiter refills one request per second, so even a slow machine hits the limit within 50.
    let mut refused = None;
    for _ in 0..50 {
        let told = face.ask(Some(Role::Viewer), "GET", "/whoami", "").await;
        refused = (told.status == StatusCode::TOO_MANY_REQUESTS).then_some(told);
        if refused.is_some() {
            break;
        }
    }
    let refused = refused.expect("the limit is reached");
    assert_eq!(refused.body["code"], json!("rate_limited"));
    assert!(refused.headers.contains_key("retry-after"));
    let other = face.ask(Some(Role::Operator), "GET", "/whoami", "").await;
    assert_eq!(other.status, StatusCode::OK);
}

/// A database node that caches other nodes' rows uses this stream to drop them promptly.
#[tokio::test]
async fn who_follows_cached_values_hears_what_is_served_no_more() {
    let face = Face::new();
    let token = format!("Bearer {}", secret_of(Role::Viewer));
    let request = Request::builder().uri(format!("{PREFIX}/cache/events"));
    let request = request.header("authorization", token).body(Body::empty());
    let opened = router(&face.api).oneshot(request.expect("a request")).await;
    let mut told = opened.expect("infallible").into_body().into_data_stream();
    let body = json!({ "keys": ["row 1"], "epoch": 4 });
    face.admin("POST", "/cache/invalidations", &body).await;
    let first = told.next().await.expect("an event").expect("bytes");
    let first = String::from_utf8(first.to_vec()).expect("text");
    assert!(first.contains(r#""keys":["row 1"]"#), "{first}");
}

/// A stream closes at the first event after its token is revoked.
#[tokio::test]
async fn a_revoked_token_follows_nothing_any_more() {
    let face = Face::new();
    face.admin("POST", "/plan", &plan_body()).await;
    let request = Request::builder()
        .uri(format!("{PREFIX}/plans/p-1/events"))
        .header(
            "authorization",
            format!("Bearer {}", secret_of(Role::Viewer)),
        )
        .body(Body::empty())
        .expect("a request");
    let opened = router(&face.api)
        .oneshot(request)
        .await
        .expect("infallible");
    assert_eq!(opened.status(), StatusCode::OK);
    let mut told = opened.into_body().into_data_stream();
    let first = told.next().await.expect("an event").expect("bytes");
    assert!(!first.is_empty());
    face.admin("DELETE", "/tokens/viewer-1", &json!({})).await;
    let mut rest = Vec::new();
    while let Some(event) = told.next().await {
        rest.extend_from_slice(&event.expect("bytes"));
    }
    let rest = String::from_utf8(rest).expect("text");
    assert!(!rest.contains("event: end"), "{rest}");
}

#[tokio::test]
async fn a_revoked_token_opens_nothing() {
    let face = Face::new();
    // Use the token first, so that a stale authentication cache would fail the test.
    let used = face.ask(Some(Role::Viewer), "GET", "/whoami", "").await;
    assert_eq!(used.status, StatusCode::OK);
    assert_eq!(
        face.admin("DELETE", "/tokens/viewer-1", &json!({}))
            .await
            .status,
        StatusCode::OK
    );
    let told = face.ask(Some(Role::Viewer), "GET", "/whoami", "").await;
    assert_eq!(told.status, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn a_token_expires_though_nothing_is_appended_any_more() {
    let face = Face::new();
    face.core.pass(TTL_MS - 1);
    let told = face.ask(Some(Role::Viewer), "GET", "/whoami", "").await;
    assert_eq!(told.status, StatusCode::OK);
    face.core.pass(1);
    let told = face.ask(Some(Role::Viewer), "GET", "/whoami", "").await;
    assert_eq!(told.status, StatusCode::UNAUTHORIZED);
    assert_eq!(told.body["code"], json!("unauthorized"));
}

/// The route table defines the whole router. Any other method or path returns 405 or 404.
#[tokio::test]
async fn what_the_table_does_not_list_is_not_there() {
    let methods = ["GET", "POST", "PUT", "PATCH", "DELETE"];
    let listed = |path: &str, method: &str| {
        let same = |route: &&Route| route.path == path && route.method.as_str() == method;
        ROUTES.iter().any(|route| same(&route))
    };
    let face = Face::new();
    for route in ROUTES.iter() {
        let path = concrete(route.path);
        for method in methods {
            if !listed(route.path, method) {
                let told = face.ask(Some(Role::Admin), method, &path, "").await;
                assert_eq!(
                    told.status,
                    StatusCode::METHOD_NOT_ALLOWED,
                    "{method} {path}"
                );
            }
        }
        for path in [format!("{path}/"), format!("{path}/x")] {
            let known = ROUTES.iter().any(|other| concrete(other.path) == path);
            let parameter = ROUTES.iter().any(|other| fits(other.path, &path));
            if !known && !parameter {
                let told = face.ask(Some(Role::Admin), "GET", &path, "").await;
                assert_eq!(told.status, StatusCode::NOT_FOUND, "{path}");
            }
        }
    }
}

/// Replaces the parameters of a route pattern with sample values.
fn concrete(path: &str) -> String {
    let path = path.replace("{id}", "p-9").replace("{node}", "node-9");
    path.replace("{token}", "token-9")
}

fn fits(pattern: &str, path: &str) -> bool {
    let (pattern, path): (Vec<_>, Vec<_>) =
        (pattern.split('/').collect(), path.split('/').collect());
    let fits =
        |(one, other): (&&str, &&str)| one == other || (one.starts_with('{') && !other.is_empty());
    pattern.len() == path.len() && pattern.iter().zip(&path).all(fits)
}

#[test]
fn no_route_stands_twice_and_none_is_open() {
    let mut seen: Vec<(&Method, &str)> = ROUTES
        .iter()
        .map(|route| (&route.method, route.path))
        .collect();
    let all = seen.len();
    seen.sort_by_key(|(method, path)| (method.as_str(), *path));
    seen.dedup();
    assert_eq!(seen.len(), all);
    assert!(ROUTES.iter().all(|route| route.role != Role::Node));
}

/// clap detects name clashes only when a subcommand is used, unless `debug_assert` checks them all.
#[test]
fn the_command_line_is_well_formed() {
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
    let half = ["aegis-updates", "roll", "1.1.0", "--url", "https://a/b"];
    assert!(Cli::try_parse_from(half).is_ok());
}
