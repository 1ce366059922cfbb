//! Tests the web page's static files, its sign-in, and what a browser may do with the session
//! cookie.

use std::time::Duration;

use aegis_updates_api::PREFIX;
use aegis_updates_core::access::principal::Role;
use aegis_updates_server::http::api::Api;
use aegis_updates_server::http::middleware::names::Names;
use aegis_updates_server::http::router::router;
use aegis_updates_testbed::in_process::memory::secret_of;
use axum::body::Body;
use axum::http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::json;
use tokio::time::{Instant, sleep_until};
use tower::ServiceExt as _;

use super::{Face, plan_body};

type Header<'a> = (&'a str, &'a str);

const HOST: Header = ("host", "localhost:7460");
const HERE: Header = ("origin", "http://localhost:7460");
const PAGE: Header = ("x-aegis-updates", "page");

impl Face {
    /// Sends a request with these headers. `/` is the web page, and any other path is relative to
    /// the API prefix.
    async fn browses(&self, method: &str, path: &str, headers: &[Header<'_>]) -> Response<Body> {
        let prefix = if path == "/" { "" } else { PREFIX };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{prefix}{path}"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::from("{}")).unwrap();
        router(&self.api).oneshot(request).await.unwrap()
    }

    async fn status(&self, method: &str, path: &str, headers: &[Header<'_>]) -> u16 {
        self.browses(method, path, headers).await.status().as_u16()
    }

    /// Signs in as an operator, and returns the cookie's `name=value` pair and its attributes.
    async fn signs_in(&self, origin: Header<'_>) -> (String, String) {
        let token = format!("Bearer {}", secret_of(Role::Operator));
        let headers = [HOST, origin, ("authorization", &token)];
        let answer = self.browses("POST", "/session", &headers).await;
        let given = answer.headers()[header::SET_COOKIE].to_str().unwrap();
        let (cookie, attributes) = given.split_once(';').unwrap();
        (cookie.to_owned(), attributes.to_owned())
    }
}

#[tokio::test]
async fn its_files_are_anybody_s_and_run_nothing_but_themselves() {
    let face = Face::new();
    for path in ["/", "/page.css", "/page.js"] {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let answer = router(&face.api).oneshot(request).await.unwrap();
        let policy = &answer.headers()[header::CONTENT_SECURITY_POLICY];
        assert_eq!(answer.status(), StatusCode::OK);
        assert!(policy.to_str().unwrap().starts_with("default-src 'none'"));
    }
    assert!(!include_str!("../../../crates/server/src/dashboard/page.js").contains("innerHTML"));
}

#[tokio::test]
async fn a_cookie_is_good_for_this_page_and_no_other() {
    let face = Face::new();
    face.admin("POST", "/plan", &plan_body()).await;
    let (cookie, attributes) = face.signs_in(HERE).await;
    assert!(
        attributes.ends_with("; HttpOnly; SameSite=Strict"),
        "{attributes}"
    );
    let (_, over_tls) = face.signs_in(("origin", "https://localhost:7460")).await;
    assert!(over_tls.ends_with("; Secure"), "{over_tls}");

    let cookie = ("cookie", cookie.as_str());
    assert_eq!(face.status("GET", "/whoami", &[HOST, cookie]).await, 200);
    assert_eq!(face.status("GET", "/whoami", &[HOST]).await, 401);
    let elsewhere = ("origin", "https://elsewhere.example");
    let hidden = ("origin", "null");
    for others in [&[HERE][..], &[PAGE], &[PAGE, elsewhere], &[PAGE, hidden]] {
        let headers = [&[HOST, cookie], others].concat();
        let refused = face.status("POST", "/plans/p-1/cancel", &headers).await;
        assert_eq!(refused, 403, "{others:?}");
    }
    let headers = [HOST, cookie, PAGE, HERE];
    assert_eq!(
        face.status("POST", "/plans/p-1/cancel", &headers).await,
        200
    );
}

#[tokio::test]
async fn a_cookie_is_no_token_and_ends_with_its_session_or_its_token() {
    let face = Face::new();
    let ((first, _), (second, _)) = (face.signs_in(HERE).await, face.signs_in(HERE).await);
    assert!(!first.contains(&secret_of(Role::Operator)), "{first}");
    let as_token = format!("Bearer {}", first.split_once('=').unwrap().1);
    let as_token = [("authorization", as_token.as_str())];
    assert_eq!(face.status("GET", "/whoami", &as_token).await, 401);

    let first = [HOST, HERE, PAGE, ("cookie", &first)];
    let second = [HOST, ("cookie", &second)];
    let mut stream = face.browses("GET", "/journal/events", &first).await;
    assert_eq!(stream.status(), StatusCode::OK);
    assert_eq!(face.status("DELETE", "/session", &first).await, 200);
    assert_eq!(face.status("GET", "/whoami", &first).await, 401);
    assert!(
        stream.body_mut().frame().await.is_none(),
        "the stream is still open after sign-out"
    );

    assert_eq!(face.status("GET", "/whoami", &second).await, 200);
    let who = face.ask(Some(Role::Operator), "GET", "/whoami", "").await;
    let token = format!(
        "/tokens/{}",
        who.body["principal"]
            .as_str()
            .unwrap()
            .trim_start_matches("token ")
    );
    face.admin("DELETE", &token, &json!({})).await;
    assert_eq!(face.status("GET", "/whoami", &second).await, 401);
}

#[tokio::test]
async fn a_browser_is_served_under_this_daemon_s_names_and_a_program_under_any() {
    let mut face = Face::new();
    face.api = Api::new(face.core.clone(), Names::Listed(vec!["db1".to_owned()]));
    let (cookie, _) = face.signs_in(HERE).await;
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
        let answers = [
            face.status("GET", "/", &[host]).await,
            face.status("GET", "/whoami", &[host, cookie]).await,
            face.status("POST", "/session", &[host, token]).await,
        ];
        assert_eq!(answers, [status; 3], "{name}");
        assert_eq!(face.status("GET", "/whoami", &[host, token]).await, 200);
    }
    let tunnel = [("host", "localhost:17460")];
    assert_eq!(face.status("GET", "/", &tunnel).await, 200);
    face.api = Api::new(face.core.clone(), Names::Certified);
    assert_eq!(
        face.status("GET", "/", &[("host", "any.example")]).await,
        200
    );
}

#[tokio::test]
async fn pages_share_an_answer_for_a_second_and_nobody_else_gets_it() {
    let face = Face::new();
    let plans = async |role, header| {
        let told = face.with(role, "GET", "/plans", "", header).await;
        told.body["plans"].as_array().map(Vec::len)
    };
    let (viewer, page) = (Some(Role::Viewer), Some(("cache-control", "max-age=1")));
    let (second, began) = (Duration::from_secs(1), Instant::now());
    assert_eq!(plans(viewer, page).await, Some(0));
    let made = Instant::now();
    face.admin("POST", "/plan", &plan_body()).await;
    let shared = plans(Some(Role::Operator), page).await;
    assert!(shared == Some(0) || began.elapsed() >= second, "{shared:?}");
    assert_eq!(plans(None, page).await, None);
    assert_eq!(plans(viewer, None).await, Some(1));
    sleep_until(made + second).await;
    assert_eq!(plans(viewer, page).await, Some(1));
}
