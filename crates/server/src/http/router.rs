//! Builds the API's router from the route table.
//!
//! Every API request goes through the same steps: authentication, rate limiting and the role check.
//! Only then are its parameters and body parsed.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use aegis_updates_api::member::Consistency;
use aegis_updates_api::{PREFIX, random};
use aegis_updates_model::access::principal::Principal;
use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts as _, RawPathParams, Request, State};
use axum::http::{HeaderMap, HeaderValue, Response, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::{MethodFilter, get, on};
use tokio::time::Instant;

use super::call::{self, Call, HandlerResult, Query};
use super::error::Problem;
use super::error_kind::Kind;
use super::middleware::auth::ListenerKind;
use super::middleware::{auth, freshness};
use super::route::Route;
use super::routes::{
    artifacts, cache, cluster, edit, epochs, events, export, holds, journal, members, nodes,
    plan_control, plans, policies, quarantine, records, releases, scopes, session, snapshots,
    start_plan, tokens, updates,
};
use super::state::ApiState;
use super::{openapi, response_cache};
use crate::dashboard;

/// Every route of the API. Each is declared next to its handler.
pub static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let resources = [
        updates::routes(),
        plans::routes(),
        events::routes(),
        plan_control::routes(),
        edit::routes(),
        start_plan::routes(),
        nodes::routes(),
        cluster::routes(),
        members::routes(),
        holds::routes(),
        journal::routes(),
        export::routes(),
        releases::routes(),
        policies::routes(),
        quarantine::routes(),
        scopes::routes(),
        snapshots::routes(),
        records::routes(),
        epochs::routes(),
        cache::routes(),
        artifacts::routes(),
        tokens::routes(),
        session::routes(),
    ];
    resources.into_iter().flatten().collect()
});

pub fn router(api: &Arc<ApiState>) -> Router {
    let mut router = Router::new();
    for route in ROUTES.iter() {
        let Ok(filter) = MethodFilter::try_from(route.method.clone()) else {
            continue;
        };
        let api = Arc::clone(api);
        let serve = move |request: Request| serve(Arc::clone(&api), route, request);
        router = router.route(&format!("{PREFIX}{}", route.path), on(filter, serve));
    }
    router
        .route(openapi::PATH, get(openapi::serve))
        .merge(dashboard::router().route_layer(from_fn_with_state(Arc::clone(api), check_host)))
        .fallback(not_found)
        .method_not_allowed_fallback(not_allowed)
}

/// Middleware that serves the web page only under this daemon's allowed hostnames.
async fn check_host(
    State(api): State<Arc<ApiState>>,
    request: Request,
    next: Next,
) -> Response<Body> {
    match api.allowed_hosts.check(request.headers()) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    }
}

/// Handles one request, logs it, and adds its ID to the response.
async fn serve(api: Arc<ApiState>, route: &'static Route, request: Request) -> Response<Body> {
    let id = request_id(request.headers());
    let method = request.method().clone();
    let mut response = dispatch(api, route, request)
        .await
        .unwrap_or_else(Problem::into_response);
    tracing::debug!(request = %id, %method, path = route.path, status = response.status().as_u16());
    if let Ok(value) = HeaderValue::from_str(&id) {
        response.headers_mut().insert("x-request-id", value);
    }
    response
}

/// Authenticates, rate-limits and authorizes a request, then runs the route's handler.
async fn dispatch(api: Arc<ApiState>, route: &Route, request: Request) -> HandlerResult {
    let arrived = Instant::now();
    let (mut parts, body) = request.into_parts();
    let listener_kind = parts.extensions.remove().unwrap_or(ListenerKind::Network);
    // A cookie means a browser, so guard against DNS rebinding here and against CSRF below.
    let uses_cookie = session::authenticating_cookie(&parts.headers).is_some();
    if uses_cookie {
        api.allowed_hosts.check(&parts.headers)?;
    }
    let principal = authenticate(&api, route, &listener_kind, &parts.headers).await;
    // Apply the rate limit before returning an authentication error, so that failures count too.
    api.check_rate_limit(principal.as_ref().ok())?;
    let mut principal = principal?;
    if !freshness::is_monitoring(route) {
        freshness::check(&api, &principal).await?;
        principal = authenticate(&api, route, &listener_kind, &parts.headers).await?;
    }
    authorize(&principal, route)?;
    if route.is_write() && uses_cookie {
        session::check_same_origin(&parts.headers)?;
    }
    // The caller is authorized, so parse the rest of the request.
    let params = RawPathParams::from_request_parts(&mut parts, &()).await;
    let params = params.map_err(|_| Kind::MalformedPath.problem("the path is not valid UTF-8"))?;
    let params: BTreeMap<String, String> = params
        .iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let reason = if route.is_write() {
        call::reason(&parts.headers)?
    } else {
        None
    };
    let call = Call {
        api,
        arrived,
        principal,
        query: Query::parse(parts.uri.query().unwrap_or_default(), route)?,
        method: parts.method,
        uri: parts.uri,
        params,
        headers: parts.headers,
        reason,
        idempotency_key: None,
    };
    if call.query.text("wait").is_none() {
        return response_cache::handle(route, call, body).await;
    }
    // A long poll can outlast its token, so check again before disclosing the result.
    let (api, headers) = (Arc::clone(&call.api), call.headers.clone());
    let response = (route.handle)(call, body).await;
    authenticate(&api, route, &listener_kind, &headers).await?;
    response
}

/// Identifies the caller from this member's copy of the tokens.
async fn authenticate(
    api: &ApiState,
    route: &Route,
    listener_kind: &ListenerKind,
    headers: &HeaderMap,
) -> Result<Principal, Problem> {
    let state = api.core.read(Consistency::Local).await?.state;
    auth::principal(api, listener_kind.clone(), headers, &state).or_else(|problem| {
        let is_for_replacement = ["/epochs", "/admins/replacements"].contains(&route.path);
        let approver = auth::recently_revoked_approver(api, headers, &state);
        approver.filter(|_| is_for_replacement).ok_or(problem)
    })
}

fn authorize(principal: &Principal, route: &Route) -> Result<(), Problem> {
    let (role, required_role) = (principal.role(), route.role);
    if route.allows(role) {
        return Ok(());
    }
    let message = format!(
        "{principal} has the {role} role, but this request requires the {required_role} role"
    );
    Err(Kind::Forbidden.problem(message))
}

/// Returns the client's `X-Request-Id` if it is safe to log, and otherwise a random ID.
fn request_id(headers: &HeaderMap) -> String {
    let is_safe = |id: &&str| {
        (1..=64).contains(&id.len())
            && id
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let client_id = headers
        .get("x-request-id")
        .and_then(|id| id.to_str().ok())
        .filter(is_safe);
    client_id.map_or_else(random::hexadecimal::<8>, str::to_owned)
}

async fn not_found() -> Response<Body> {
    Kind::UnknownRoute
        .problem("no route matches this path")
        .into_response()
}

async fn not_allowed(uri: Uri) -> Response<Body> {
    let message = match uri.path().strip_prefix(PREFIX) {
        // These routes take precedence over the route for a cache key.
        Some("/cache/events" | "/cache/invalidations") => {
            "this path is reserved; write the cache key as `%65vents` or `%69nvalidations`"
        }
        _ => "this route does not support the request method",
    };
    Kind::MethodNotAllowed.problem(message).into_response()
}
