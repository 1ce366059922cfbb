//! Tests how the HTTP API serves the built-in web page: static files, sign-in, what a browser may
//! do with the session cookie, the `Host` header check, and the response cache that the page uses
//! when it polls. Requests go directly to the router of an in-memory `TestServer`.

use std::time::Duration;

use aegis_updates_api::PREFIX;
use aegis_updates_model::access::principal::Role;
use aegis_updates_server::testing::{AllowedHosts, ApiState, api_router};
use aegis_updates_testbed::in_process::service::secret_of;
use axum::body::Body;
use axum::http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::json;
use tokio::time::{Instant, sleep_until};
use tower::ServiceExt as _;

use super::{TestServer, plan_body};

type Header<'a> = (&'a str, &'a str);

const HOST: Header = ("host", "localhost:7460");
const SAME_ORIGIN: Header = ("origin", "http://localhost:7460");
/// The custom header that a write must carry if it is authenticated by the session cookie.
const PAGE_HEADER: Header = ("x-aegis-updates", "page");

impl TestServer {
    /// Sends a request with these headers. `/` is the web page, and any other path is relative to
    /// the API prefix.
    async fn send_as_browser(
        &self,
        method: &str,
        path: &str,
        headers: &[Header<'_>],
    ) -> Response<Body> {
        let prefix = if path == "/" { "" } else { PREFIX };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{prefix}{path}"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::from("{}")).unwrap();
        api_router(&self.api).oneshot(request).await.unwrap()
    }

    async fn status(&self, method: &str, path: &str, headers: &[Header<'_>]) -> u16 {
        self.send_as_browser(method, path, headers)
            .await
            .status()
            .as_u16()
    }

    /// Signs in as an operator, and returns the cookie's `name=value` pair and its attributes.
    async fn sign_in(&self, origin: Header<'_>) -> (String, String) {
        let token = format!("Bearer {}", secret_of(Role::Operator));
        let headers = [HOST, origin, ("authorization", &token)];
        let response = self.send_as_browser("POST", "/session", &headers).await;
        let set_cookie = response.headers()[header::SET_COOKIE].to_str().unwrap();
        let (cookie, attributes) = set_cookie.split_once(';').unwrap();
        (cookie.to_owned(), attributes.to_owned())
    }
}

#[tokio::test]
async fn static_files_are_public_with_strict_csp() {
    let server = TestServer::new();
    for path in [
        "/",
        "/page.css",
        "/page.js",
        "/console.js",
        "/roll.js",
        "/consent.js",
        "/upload.js",
        "/sha256.js",
        "/summary.js",
    ] {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = api_router(&server.api).oneshot(request).await.unwrap();
        let policy = &response.headers()[header::CONTENT_SECURITY_POLICY];
        assert_eq!(response.status(), StatusCode::OK);
        assert!(policy.to_str().unwrap().starts_with("default-src 'none'"));
    }
    // The scripts must never insert text as HTML.
    for script in [
        include_str!("../../../crates/server/src/dashboard/page.js"),
        include_str!("../../../crates/server/src/dashboard/console.js"),
        include_str!("../../../crates/server/src/dashboard/roll.js"),
        include_str!("../../../crates/server/src/dashboard/consent.js"),
        include_str!("../../../crates/server/src/dashboard/upload.js"),
    ] {
        assert!(!script.contains("innerHTML"));
    }
}

#[tokio::test]
async fn cookie_writes_require_same_origin() {
    let server = TestServer::new();
    server.send_as_admin("POST", "/plan", &plan_body()).await;
    let (cookie, attributes) = server.sign_in(SAME_ORIGIN).await;
    assert!(
        attributes.ends_with("; HttpOnly; SameSite=Strict"),
        "{attributes}"
    );
    let (_, tls_attributes) = server.sign_in(("origin", "https://localhost:7460")).await;
    assert!(tls_attributes.ends_with("; Secure"), "{tls_attributes}");

    // The cookie alone is enough for a read.
    let cookie = ("cookie", cookie.as_str());
    assert_eq!(server.status("GET", "/whoami", &[HOST, cookie]).await, 200);
    assert_eq!(server.status("GET", "/whoami", &[HOST]).await, 401);
    // A write needs both the custom header and a matching `Origin`.
    let foreign_origin = ("origin", "https://elsewhere.example");
    let opaque_origin = ("origin", "null");
    for extra_headers in [
        &[SAME_ORIGIN][..],
        &[PAGE_HEADER],
        &[PAGE_HEADER, foreign_origin],
        &[PAGE_HEADER, opaque_origin],
    ] {
        let headers = [&[HOST, cookie], extra_headers].concat();
        let status_code = server.status("POST", "/plans/p-1/cancel", &headers).await;
        assert_eq!(status_code, 403, "{extra_headers:?}");
    }
    let headers = [HOST, cookie, PAGE_HEADER, SAME_ORIGIN];
    assert_eq!(
        server.status("POST", "/plans/p-1/cancel", &headers).await,
        200
    );
}

#[tokio::test]
async fn cookie_is_not_a_token_and_can_be_revoked() {
    let server = TestServer::new();
    let ((first, _), (second, _)) = (
        server.sign_in(SAME_ORIGIN).await,
        server.sign_in(SAME_ORIGIN).await,
    );
    // The cookie does not contain the token, and is not accepted as one.
    assert!(!first.contains(&secret_of(Role::Operator)), "{first}");
    let as_token = format!("Bearer {}", first.split_once('=').unwrap().1);
    let as_token = [("authorization", as_token.as_str())];
    assert_eq!(server.status("GET", "/whoami", &as_token).await, 401);

    // Signing out ends the first session and closes its event stream.
    let first = [HOST, SAME_ORIGIN, PAGE_HEADER, ("cookie", &first)];
    let second = [HOST, ("cookie", &second)];
    let mut stream = server
        .send_as_browser("GET", "/journal/events", &first)
        .await;
    assert_eq!(stream.status(), StatusCode::OK);
    assert_eq!(server.status("DELETE", "/session", &first).await, 200);
    assert_eq!(server.status("GET", "/whoami", &first).await, 401);
    assert!(
        stream.body_mut().frame().await.is_none(),
        "the stream is still open after sign-out"
    );

    // The second session lasts until the token that created it is revoked.
    assert_eq!(server.status("GET", "/whoami", &second).await, 200);
    let whoami = server
        .send(Some(Role::Operator), "GET", "/whoami", "")
        .await;
    let token_path = format!(
        "/tokens/{}",
        whoami.body["principal"]
            .as_str()
            .unwrap()
            .trim_start_matches("token ")
    );
    server
        .send_as_admin("DELETE", &token_path, &json!({}))
        .await;
    assert_eq!(server.status("GET", "/whoami", &second).await, 401);
}

#[tokio::test]
async fn host_header_is_checked_only_for_browsers() {
    let mut server = TestServer::new();
    server.api = ApiState::new(
        server.service.clone(),
        AllowedHosts::Listed(vec!["db1".to_owned()]),
    );
    let (cookie, _) = server.sign_in(SAME_ORIGIN).await;
    let token = format!("Bearer {}", secret_of(Role::Operator));
    let (cookie, token) = (
        ("cookie", cookie.as_str()),
        ("authorization", token.as_str()),
    );
    for (name, status) in [
        ("localhost:7460", 200),
        ("10.0.0.1:7460", 200),
        ("[::1]:7460", 200),
        ("DB1:7460", 200),
        ("db1.stranger.example:7460", 403),
        ("127.0.0.1.stranger.example:7460", 403),
    ] {
        let host = ("host", name);
        let statuses = [
            server.status("GET", "/", &[host]).await,
            server.status("GET", "/whoami", &[host, cookie]).await,
            server.status("POST", "/session", &[host, token]).await,
        ];
        assert_eq!(statuses, [status; 3], "{name}");
        // A request with a bearer token is not subject to the check.
        assert_eq!(server.status("GET", "/whoami", &[host, token]).await, 200);
    }
    // The port is ignored, so the page works through a tunnel.
    let tunnel = [("host", "localhost:17460")];
    assert_eq!(server.status("GET", "/", &tunnel).await, 200);
    // With TLS, the certificate check replaces the host name check.
    server.api = ApiState::new(server.service.clone(), AllowedHosts::CheckedByTls);
    assert_eq!(
        server.status("GET", "/", &[("host", "any.example")]).await,
        200
    );
}

#[tokio::test]
async fn response_cache_is_opt_in_authenticated_and_expires() {
    let server = TestServer::new();
    // Returns the number of plans in the response, or `None` if the request fails.
    let count_plans = async |role, header| {
        let response = server
            .send_with_header(role, "GET", "/plans", "", header)
            .await;
        response.body["plans"].as_array().map(Vec::len)
    };
    let (viewer, cache_header) = (Some(Role::Viewer), Some(("cache-control", "max-age=1")));
    let (max_age, started) = (Duration::from_secs(1), Instant::now());
    // Cache the empty list, and then create a plan.
    assert_eq!(count_plans(viewer, cache_header).await, Some(0));
    let cached_at = Instant::now();
    server.send_as_admin("POST", "/plan", &plan_body()).await;
    // The same role gets the cached response, unless the test was so slow that it has expired.
    let cached_count = count_plans(viewer, cache_header).await;
    assert!(
        cached_count == Some(0) || started.elapsed() >= max_age,
        "{cached_count:?}"
    );
    // Another role never gets it.
    let operator_count = count_plans(Some(Role::Operator), cache_header).await;
    assert_eq!(operator_count, Some(1));
    // The cache serves neither an unauthenticated caller nor a request without the header.
    assert_eq!(count_plans(None, cache_header).await, None);
    assert_eq!(count_plans(viewer, None).await, Some(1));
    sleep_until(cached_at + max_age).await;
    assert_eq!(count_plans(viewer, cache_header).await, Some(1));
}

#[tokio::test]
async fn rotating_token_closes_its_streams() {
    let server = TestServer::new();
    let bearer = format!("Bearer {}", secret_of(Role::Viewer));
    let request = Request::get(format!("{PREFIX}/journal/events"))
        .header("authorization", bearer)
        .body(Body::empty())
        .expect("valid request");
    let opened = api_router(&server.api)
        .oneshot(request)
        .await
        .expect("infallible");
    assert_eq!(opened.status(), StatusCode::OK);
    server
        .send_as_admin("POST", "/tokens/viewer-1/rotate", &json!({}))
        .await;
    assert!(opened.into_body().frame().await.is_none());
}

#[tokio::test]
async fn reserved_cache_keys_are_rejected_by_name() {
    let server = TestServer::new();
    for path in ["/cache/events", "/cache/invalidations"] {
        let body = server.send_as_admin("PUT", path, &json!({})).await.body;
        assert!(body.to_string().contains("reserved"), "{body}");
    }
}

#[tokio::test]
async fn clients_can_use_cache_keys_named_like_routes() {
    let server = TestServer::new();
    for key in ["events", "invalidations"] {
        let path = format!("/cache/{}", aegis_updates_api::cache::encode_key(key));
        let value = json!({ "value": "YWJj", "epoch": 1 });
        server.send_as_admin("PUT", &path, &value).await;
        let body = server.get(&path).await.body;
        assert_eq!(body["key"], key);
        assert_eq!(body["value"], "YWJj");
    }
}
