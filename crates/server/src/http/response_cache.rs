//! A one-second response cache for the routes that the web page polls.
//!
//! In a large cluster these responses are expensive, and many open pages may request them. A
//! request with `Cache-Control: max-age=1` reuses a recent response, or waits for one that is being
//! computed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Method, Response, header};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::call::{Call, HandlerResult};
use super::error::Problem;
use super::route::Route;

const CACHE_TTL: Duration = Duration::from_secs(1);
/// The routes that the page polls. Their responses may depend on the caller's role, but not on its
/// name.
const PATHS: [&str; 5] = ["/summary", "/journal", "/plans", "/plans/{id}", "/releases"];

/// A response and the time at which it was computed. Empty while it is being computed.
type CacheEntry = Arc<OnceCell<(Instant, Response<Bytes>)>>;

/// The cached and in-progress responses, by role, path and query.
#[derive(Default)]
pub(crate) struct ResponseCache(Mutex<BTreeMap<String, CacheEntry>>);

impl ResponseCache {
    /// Evicts expired entries and returns the entry for `key`.
    fn entry(&self, key: String) -> CacheEntry {
        let mut entries = self.0.locked();
        entries.retain(|_, entry| match entry.get() {
            Some((computed_at, _)) => computed_at.elapsed() < CACHE_TTL,
            // Keep an unfinished entry while a request is waiting for it.
            None => Arc::strong_count(entry) > 1,
        });
        Arc::clone(entries.entry(key).or_default())
    }
}

/// Runs the route's handler, or reuses a cached response if the request allows it. The request must
/// already be authorized.
pub(crate) async fn handle(route: &Route, call: Call, body: Body) -> HandlerResult {
    let cache_control = call.headers.get(header::CACHE_CONTROL);
    let allows_cached = cache_control.is_some_and(|cache_control| cache_control == "max-age=1");
    if !(allows_cached && route.method == Method::GET && PATHS.contains(&route.path)) {
        return (route.handle)(call, body).await;
    }
    let key = format!("{} {}", call.principal.role(), call.uri);
    let entry = call.api.response_cache.entry(key);
    let compute_response = || async move {
        let handle = (route.handle)(call, body).await;
        let (head, body) = handle.unwrap_or_else(Problem::into_response).into_parts();
        // The body is already in memory, so it needs no size limit.
        let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
        (Instant::now(), Response::from_parts(head, bytes))
    };
    let (_, response) = entry.get_or_init(compute_response).await;
    Ok(response.clone().map(Body::from))
}
