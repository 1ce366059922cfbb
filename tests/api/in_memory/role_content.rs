//! Checks what each role can read from every route and listener, against `docs/reference/roles.md`.
//! Markers are planted in the cluster, and each response is searched for them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use aegis_updates_api::PREFIX;
use aegis_updates_model::access::principal::Role::{
    self, Admin, Approver, Cache, Node, Operator, Viewer,
};
use aegis_updates_server::testing::{
    ListenerKind, ROUTES, Route, api_metrics_router, api_router, probe_router,
};
use aegis_updates_testbed::in_process::service::secret_of;
use axum::Router;
use axum::body::Body;
use axum::http::Request;
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::json;
use tower::ServiceExt as _;

use super::{TestServer, plan_body, sample_path};

/// The admin comes first, so that the other roles meet a cache that holds its responses.
const CALLERS: [Option<Role>; 7] = [
    Some(Admin),
    Some(Operator),
    Some(Approver),
    Some(Viewer),
    Some(Cache),
    Some(Node),
    None,
];
const OPERATORS: &[Role] = &[Admin, Operator];
const VIEWERS: &[Role] = &[Admin, Operator, Approver, Viewer];
const CACHE_READERS: &[Role] = &[Admin, Operator, Approver, Viewer, Cache];
const CACHED_VALUE: &str = "bWFya2VkLXZhbHVl";

/// Each marker, and exactly the roles that can read it.
const MARKERS: [(&str, &[Role]); 8] = [
    ("marked-key", CACHE_READERS),
    (CACHED_VALUE, CACHE_READERS),
    ("marked-binary", VIEWERS),
    ("marked-reason", VIEWERS),
    ("127.0.0.1:9090", VIEWERS),
    // The database's log.
    ("\"listening\"", OPERATORS),
    ("marked-signature", &[]),
    // The admin token's secret.
    ("aut_admin", &[]),
];

/// Restates the roles page. A new resource fails the test until it is listed here.
fn documented_roles(route: &Route) -> &'static [Role] {
    let segments: Vec<_> = route.path.split('/').skip(1).collect();
    match (route.is_write(), segments.as_slice()) {
        (false, ["cache", _] | ["journal" | "whoami"]) => CACHE_READERS,
        (true, ["cache", _]) => &[Admin, Operator, Cache],
        (true, ["cluster", "scope-status"]) => VIEWERS,
        (true, [.., "approvals"]) => &[Admin, Approver],
        (true, ["session"] | ["plans", "preview"] | ["policies", "evaluate"] | ["admins", _]) => {
            VIEWERS
        }
        (_, ["tokens" | "records", ..])
        | (true, ["plans", _, "overrides", _] | ["scopes", _] | ["roots" | "releases"])
        | (true, ["scopes", _, "nodes"])
        | (true, ["cluster" | "epochs" | "journal" | "policies", ..]) => &[Admin],
        (_, ["artifacts", _] | ["nodes", _, "logs" | "copies"])
        | (true, ["plan" | "execute" | "plans" | "nodes" | "holds", ..])
        | (true, ["quarantine" | "scopes" | "snapshots", ..]) => OPERATORS,
        (false, ["summary" | "cluster" | "version" | "status" | "history", ..])
        | (false, ["plans" | "nodes" | "epochs" | "journal" | "holds", ..])
        | (false, ["policies" | "quarantine" | "releases" | "roots", ..])
        | (false, ["scopes" | "snapshots", ..]) => VIEWERS,
        _ => panic!("{} {} has no documented role", route.method, route.path),
    }
}

async fn marked_server() -> TestServer {
    let server = TestServer::new();
    let mut plan = plan_body();
    plan["binary_url"] = json!("https://ok.example/marked-binary?sig=marked-signature");
    let invalidation = json!({ "keys": ["marked-key"], "epoch": 1 });
    let value = json!({ "value": CACHED_VALUE, "epoch": 1 });
    for (method, path, body, header) in [
        ("POST", "/plan", plan, Some(("x-reason", "marked-reason"))),
        ("POST", "/cache/invalidations", invalidation, None),
        ("PUT", "/cache/row", value, None),
    ] {
        let body = body.to_string();
        let response = server
            .send_with_header(Some(Admin), method, path, &body, header)
            .await;
        assert!(response.status.is_success(), "{path}: {}", response.body);
    }
    server
}

/// Returns the status and the body. A stream is read from its first record until it would wait.
async fn fetch(
    routes: &Router,
    listener: &ListenerKind,
    caller: Option<Role>,
    method: &str,
    uri: &str,
) -> (u16, String) {
    let mut request = Request::builder()
        .method(method)
        .uri(uri)
        .extension(listener.clone())
        .header("cache-control", "max-age=1")
        .header("last-event-id", "1.0");
    if let Some(role) = caller {
        request = request.header("authorization", format!("Bearer {}", secret_of(role)));
    }
    let request = request.body(Body::empty()).unwrap();
    let response = routes.clone().oneshot(request).await.unwrap();
    let status = response.status().as_u16();
    let (mut chunks, mut text) = (response.into_body().into_data_stream(), String::new());
    while let Some(Some(chunk)) = chunks.next().now_or_never() {
        text.push_str(&String::from_utf8_lossy(&chunk.unwrap()));
    }
    (status, text)
}

#[tokio::test]
async fn each_role_reads_exactly_its_documented_content() {
    let mut seen = BTreeSet::new();
    let socket = ListenerKind::ControlSocket { login_name: None };
    for route in ROUTES.iter() {
        let routes = api_router(&marked_server().await.api);
        let path = route.path.replace("{id}", "p-1").replace("{key}", "row");
        let uri = format!("{PREFIX}{}", sample_path(&path.replace("{node}", "node-1")));
        for (listener, default_role) in [(&ListenerKind::Network, None), (&socket, Some(Admin))] {
            for caller in CALLERS {
                let method = route.method.as_str();
                let (status, text) = fetch(&routes, listener, caller, method, &uri).await;
                let context = format!("{method} {uri} as {caller:?} on {listener:?}: {text}");
                let role = caller.or(default_role);
                if let Some(role) = role {
                    let is_denied = status == 403 && text.contains("this request requires");
                    assert_ne!(
                        is_denied,
                        documented_roles(route).contains(&role),
                        "{context}"
                    );
                } else {
                    assert_eq!(status, 401, "{context}");
                }
                for (marker, readers) in MARKERS {
                    if text.contains(marker) {
                        assert!(
                            role.is_some_and(|role| readers.contains(&role)),
                            "{marker} in {context}"
                        );
                        seen.insert((marker, role));
                    }
                }
            }
        }
    }
    for (marker, readers) in MARKERS {
        for role in readers {
            assert!(
                seen.contains(&(marker, Some(*role))),
                "{role} never read {marker}"
            );
        }
    }
}

#[tokio::test]
async fn probes_disclose_names_only_in_metrics_for_viewers() {
    let api = marked_server().await.api;
    let bound_to = |address: Ipv4Addr| probe_router(api.clone(), None, address.into());
    for (routes, is_loopback) in [
        (bound_to(Ipv4Addr::LOCALHOST), true),
        (bound_to(Ipv4Addr::UNSPECIFIED), false),
        (api_metrics_router(api.clone(), None), false),
    ] {
        for caller in CALLERS {
            let may_read = is_loopback || caller.is_some_and(|role| VIEWERS.contains(&role));
            for path in ["/metrics", "/ready", "/readyz", "/healthz"] {
                let (_, text) = fetch(&routes, &ListenerKind::Network, caller, "GET", path).await;
                let context = format!("{path} as {caller:?}: {text}");
                assert_eq!(
                    text.contains("node-1"),
                    may_read && path == "/metrics",
                    "{context}"
                );
                assert!(!text.contains("marked-"), "{context}");
            }
        }
    }
}
