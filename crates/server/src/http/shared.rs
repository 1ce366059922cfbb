//! A one-second response cache for the routes that the web page polls.
//!
//! In a large cluster these responses are expensive, and many open pages may request them. A
//! request with `Cache-Control: max-age=1` reuses a recent response, or waits for one that is being
//! computed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Method, Response, header};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::call::{Answer, Call};
use super::error::Problem;
use super::route::Route;

const SHARED_FOR: Duration = Duration::from_secs(1);
/// The routes that the page polls. Their responses must not depend on the caller.
const PATHS: [&str; 5] = ["/summary", "/journal", "/plans", "/plans/{id}", "/releases"];

type Made = Arc<OnceCell<(Instant, Response<Bytes>)>>;

/// The cached and in-progress responses, by path and query.
#[derive(Default)]
pub struct Shared(Mutex<BTreeMap<String, Made>>);

impl Shared {
    /// Evicts expired entries and returns the entry for `uri`.
    fn of(&self, uri: String) -> Made {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, made| match made.get() {
            Some((at, _)) => at.elapsed() < SHARED_FOR,
            // Keep an unfinished entry while a request is waiting for it.
            None => Arc::strong_count(made) > 1,
        });
        Arc::clone(all.entry(uri).or_default())
    }
}

/// Runs the route's handler, or reuses a cached response if the request allows it. The request must
/// already be authorized.
pub async fn answer(route: &Route, call: Call, body: Body) -> Answer {
    let age = call.headers.get(header::CACHE_CONTROL);
    let may_be_old = age.is_some_and(|age| age == "max-age=1");
    if !(may_be_old && route.method == Method::GET && PATHS.contains(&route.path)) {
        return (route.handle)(call, body).await;
    }
    let made = call.api.shared.of(call.uri.to_string());
    let make = || async move {
        let answer = (route.handle)(call, body).await;
        let (head, body) = answer.unwrap_or_else(Problem::into_response).into_parts();
        // The body is already in memory, so it needs no size limit.
        let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
        (Instant::now(), Response::from_parts(head, bytes))
    };
    let (_, response) = made.get_or_init(make).await;
    Ok(response.clone().map(Body::from))
}
