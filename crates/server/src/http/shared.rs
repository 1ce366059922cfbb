//! Answers that open pages share. With a thousand nodes one takes its time, and a hundred pages may ask for it: whoever
//! allows for an answer that is a second old gets the bytes that another got, or waits for those that are being made.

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
/// What the page reads again and again. Each answers the same to whoever may ask.
const PATHS: [&str; 5] = ["/summary", "/journal", "/plans", "/plans/{id}", "/releases"];

type Made = Arc<OnceCell<(Instant, Response<Bytes>)>>;

/// By path and query.
#[derive(Default)]
pub struct Shared(Mutex<BTreeMap<String, Made>>);

impl Shared {
    fn of(&self, uri: String) -> Made {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, made| match made.get() {
            Some((at, _)) => at.elapsed() < SHARED_FOR,
            // Somebody still waits for it.
            None => Arc::strong_count(made) > 1,
        });
        Arc::clone(all.entry(uri).or_default())
    }
}

/// Of a request that was admitted.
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
        // It lies in memory already.
        let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
        (Instant::now(), Response::from_parts(head, bytes))
    };
    let (_, response) = made.get_or_init(make).await;
    Ok(response.clone().map(Body::from))
}
