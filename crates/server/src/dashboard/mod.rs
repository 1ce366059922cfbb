//! Serves the web page: embedded static files with no dependencies.
//!
//! The page uses the public API like any other client. The files contain no cluster data, so they
//! are served without authentication.

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, Response, header};
use axum::routing::get;

/// The content security policy. Even if the page displays untrusted text, it can load only its own
/// files and connect only to this daemon.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The path, content type and contents of each file.
const FILES: [(&str, &str, &str); 9] = [
    ("/", "text/html; charset=utf-8", include_str!("page.html")),
    (
        "/page.css",
        "text/css; charset=utf-8",
        include_str!("page.css"),
    ),
    (
        "/page.js",
        "text/javascript; charset=utf-8",
        include_str!("page.js"),
    ),
    (
        "/console.js",
        "text/javascript; charset=utf-8",
        include_str!("console.js"),
    ),
    (
        "/roll.js",
        "text/javascript; charset=utf-8",
        include_str!("roll.js"),
    ),
    (
        "/consent.js",
        "text/javascript; charset=utf-8",
        include_str!("consent.js"),
    ),
    (
        "/upload.js",
        "text/javascript; charset=utf-8",
        include_str!("upload.js"),
    ),
    (
        "/summary.js",
        "text/javascript; charset=utf-8",
        include_str!("summary.js"),
    ),
    (
        "/sha256.js",
        "text/javascript; charset=utf-8",
        include_str!("sha256.js"),
    ),
];

pub(crate) fn router() -> Router {
    FILES
        .into_iter()
        .fold(Router::new(), |router, (path, content_type, text)| {
            router.route(
                path,
                get(move || async move { file_response(content_type, text) }),
            )
        })
}

fn file_response(content_type: &'static str, text: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // The files change when the daemon is upgraded.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
    response.headers_mut().extend(headers);
    response
}
