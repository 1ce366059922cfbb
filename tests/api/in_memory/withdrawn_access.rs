//! Tests that access ends when it is withdrawn: for running requests, for browser sessions, and on
//! members that may have missed a revocation.

use std::pin::pin;

use aegis_updates_api::PREFIX;
use aegis_updates_model::access::principal::Role;
use aegis_updates_raft::member::Unavailable;
use aegis_updates_server::testing::{ROUTES, api_router, keep_confirmed};
use aegis_updates_testbed::in_process::service::{TTL_MS, secret_of};
use axum::body::Body;
use axum::http::Request;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use serde_json::json;
use tower::ServiceExt as _;

use super::{TestServer, plan_body, sample_path};

const OPERATOR: Option<Role> = Some(Role::Operator);

/// A way in which the operator's token ends.
#[derive(Debug, Clone, Copy)]
enum Withdrawal {
    Revoke,
    Rotate,
    Expire,
}

impl Withdrawal {
    const ALL: [Self; 3] = [Self::Revoke, Self::Rotate, Self::Expire];

    async fn apply(self, server: &TestServer) {
        let (method, path) = match self {
            Self::Revoke => ("DELETE", "/tokens/operator-1"),
            Self::Rotate => ("POST", "/tokens/operator-1/rotate"),
            Self::Expire => return server.service.advance_clock(TTL_MS),
        };
        let response = server.send_as_admin(method, path, &json!({})).await;
        assert!(response.status.is_success(), "{}", response.body);
    }
}

async fn follower_with_plan() -> TestServer {
    let server = TestServer::new();
    server.send_as_admin("POST", "/plan", &plan_body()).await;
    server
        .service
        .adjust_status(|status| status.quorum_ack_age_ms = None);
    server
}

/// Returns a successful response's body, unread.
async fn open(server: &TestServer, path: &str) -> Body {
    let bearer = format!("Bearer {}", secret_of(Role::Operator));
    let request = Request::get(format!("{PREFIX}{path}")).header("authorization", bearer);
    let request = request.body(Body::empty()).unwrap();
    let response = api_router(&server.api).oneshot(request).await.unwrap();
    assert_eq!(response.status(), 200, "{path}");
    response.into_body()
}

async fn assert_only_monitoring_works(server: &TestServer) {
    let status_paths = [
        "/summary",
        "/cluster",
        "/nodes",
        "/nodes/node-1",
        "/version",
        "/status/p-1",
        "/history",
        "/plans",
        "/plans/p-1",
        "/plans/p-1/explain",
    ];
    for route in ROUTES.iter() {
        let mut path = sample_path(
            &route
                .path
                .replace("{id}", "p-1")
                .replace("{node}", "node-1"),
        );
        let is_allowed = ["/session", "/whoami"].contains(&route.path)
            || (!route.is_write() && status_paths.contains(&path.as_str()));
        if route.query.iter().any(|(name, _)| *name == "consistency") {
            path.push_str("?consistency=local");
        }
        let method = route.method.as_str();
        let response = server.send(Some(Role::Admin), method, &path, "").await;
        let expected: u16 = if is_allowed { 200 } else { 503 };
        assert_eq!(response.status, expected, "{method} {path}");
    }
}

#[tokio::test]
async fn member_that_starts_cut_off_allows_only_monitoring() {
    let server = follower_with_plan().await;
    server.service.set_unavailable(Unavailable::NoLeader);
    assert!(keep_confirmed(server.api.clone()).now_or_never().is_none());
    assert_only_monitoring_works(&server).await;
}

#[tokio::test]
async fn outdated_member_allows_only_monitoring_despite_a_confirmation() {
    let server = follower_with_plan().await;
    let mut events = open(&server, "/plans/p-1/events").await;
    let export = open(&server, "/journal/export").await;
    server
        .service
        .adjust_status(|status| status.outdated = true);
    assert!(events.frame().await.is_none());
    assert!(export.collect().await.is_err());
    assert_only_monitoring_works(&server).await;
}

#[tokio::test]
async fn idle_follower_accepts_tokens_during_a_short_outage() {
    let server = follower_with_plan().await;
    assert!(keep_confirmed(server.api.clone()).now_or_never().is_none());
    server.service.set_unavailable(Unavailable::NoLeader);
    for path in ["/scopes?consistency=local", "/plans/p-1/events"] {
        let frame = open(&server, path).await.frame().await;
        assert!(matches!(frame, Some(Ok(_))), "{path}");
    }
}

#[tokio::test]
async fn streams_and_exports_end_with_their_token() {
    for withdrawal in Withdrawal::ALL {
        let server = follower_with_plan().await;
        let mut events = open(&server, "/plans/p-1/events").await;
        let export = open(&server, "/journal/export").await;
        withdrawal.apply(&server).await;
        assert!(events.frame().await.is_none(), "{withdrawal:?}");
        assert!(export.collect().await.is_err(), "{withdrawal:?}");
    }
}

#[tokio::test]
async fn long_poll_withholds_its_result_after_its_token_ends() {
    for withdrawal in Withdrawal::ALL {
        let server = follower_with_plan().await;
        let body = r#"{"plan_id":"p-1"}"#;
        let mut poll = pin!(server.send(OPERATOR, "POST", "/execute?wait=10s", body));
        assert!(poll.as_mut().now_or_never().is_none());
        let paused = server.send(OPERATOR, "POST", "/plans/p-1/pause", "").await;
        assert_eq!(paused.status, 200, "{}", paused.body);
        withdrawal.apply(&server).await;
        assert_eq!(poll.await.status, 401, "{withdrawal:?}");
    }
}

#[tokio::test]
async fn browser_session_has_the_role_and_lifetime_of_its_token() {
    for withdrawal in Withdrawal::ALL {
        let server = TestServer::new();
        let signed_in = server.send(OPERATOR, "POST", "/session", "").await;
        let cookie = signed_in.headers["set-cookie"].to_str().unwrap();
        let header = cookie.split(';').next().map(|pair| ("cookie", pair));
        let get = |path: &'static str| server.send_with_header(None, "GET", path, "", header);
        assert_eq!(get("/journal").await.status, 200);
        assert_eq!(get("/tokens").await.status, 403);
        withdrawal.apply(&server).await;
        assert_eq!(get("/journal").await.status, 401, "{withdrawal:?}");
    }
}
