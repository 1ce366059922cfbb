//! HTTP middleware that checks the API server while schemathesis fuzzes it. No response may be a
//! server error, and a rejected request must not change the cluster state.
//!
//! It handles one request at a time, so that it can compare the state before and after each.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use aegis_updates_cluster::state_machine::commands::{Command, Tick};
use aegis_updates_model::base::limits::TICK_INTERVAL;
use aegis_updates_testbed::in_process::rig::{Rig, TIMEOUT};
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::response::Parts;
use axum::http::{Response, StatusCode, header};
use axum::middleware::Next;
use http_body_util::BodyExt as _;
use tokio::time::Instant;

/// The maximum number of violations that are reported.
const SHOWN_MAX: usize = 5;

/// The member under test, with statistics on the requests that it has handled.
pub struct Monitor {
    /// An in-process cluster of one member.
    rig: Rig,
    started: Instant,
    request_lock: tokio::sync::Mutex<()>,
    stats: Mutex<RequestStats>,
}

#[derive(Default)]
struct RequestStats {
    statuses: BTreeMap<u16, u64>,
    /// The number of requests that changed the state.
    changed: u64,
    violations: Vec<String>,
}

impl Monitor {
    pub fn new(rig: Rig) -> Self {
        Self {
            rig,
            started: Instant::now(),
            request_lock: tokio::sync::Mutex::default(),
            stats: Mutex::default(),
        }
    }

    pub fn rig(&self) -> &Rig {
        &self.rig
    }

    pub fn requests(&self) -> u64 {
        self.lock_stats().statuses.values().sum()
    }

    pub fn status_count(&self, status: u16) -> u64 {
        self.lock_stats()
            .statuses
            .get(&status)
            .copied()
            .unwrap_or(0)
    }

    /// Returns the number of requests that changed the member's state.
    pub fn change_count(&self) -> u64 {
        self.lock_stats().changed
    }

    pub fn violations(&self) -> Vec<String> {
        self.lock_stats()
            .violations
            .iter()
            .take(SHOWN_MAX)
            .cloned()
            .collect()
    }

    /// Formats the number of responses per status, such as `200=12 404=3`.
    pub fn statuses(&self) -> String {
        let stats = self.lock_stats();
        let counts = stats.statuses.iter();
        let counts = counts.map(|(status, count)| format!("{status}={count}"));
        counts.collect::<Vec<_>>().join(" ")
    }

    pub fn seconds(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    /// Commits the tick that a daemon's leader would have committed by now. `Rig` has no ticks, so
    /// the next entry would report a stalled leader, even if its command is rejected.
    async fn tick_if_due(&self) {
        let replica = self.rig.member_service.replica();
        let idle = replica.published().last_applied().applied_at.elapsed();
        if self.rig.state().has_pending_deadline() && idle > TICK_INTERVAL.as_duration() {
            let tick = replica.member_request(Command::Tick(Tick::after(0)));
            let committed = replica.submit_with_deadline(tick, Instant::now() + TIMEOUT);
            committed.await.expect("the tick is committed");
        }
    }

    fn lock_stats(&self) -> MutexGuard<'_, RequestStats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Passes a request to the API. Records a violation if the response is a server error, or if it is
/// a client error and the state has changed.
pub async fn check_request(
    State(monitor): State<Arc<Monitor>>,
    request: Request,
    next: Next,
) -> Response<Body> {
    let _guard = monitor.request_lock.lock().await;
    // Buffer the request, so that it can be retried and quoted in a violation.
    let (parts, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes());
    let body = body.unwrap_or_default();
    let request_text = format!(
        "{} {} {}",
        parts.method,
        parts.uri,
        String::from_utf8_lossy(&body)
    );
    monitor.tick_if_due().await;
    let before = monitor.rig.fingerprint();
    let send = || {
        let mut request = Request::new(Body::from(body.clone()));
        *request.method_mut() = parts.method.clone();
        *request.uri_mut() = parts.uri.clone();
        *request.headers_mut() = parts.headers.clone();
        // The extensions include the router's path parameters.
        *request.extensions_mut() = parts.extensions.clone();
        next.clone().run(request)
    };
    let deadline = Instant::now() + TIMEOUT;
    let mut response = read_response(send().await).await;
    while is_starved(&response) && Instant::now() < deadline {
        response = read_response(send().await).await;
    }
    // Record the response and any change of state.
    let status = response.0.status;
    let after = monitor.rig.fingerprint();
    let mut stats = monitor.lock_stats();
    *stats.statuses.entry(status.as_u16()).or_default() += 1;
    let unchanged = before == after;
    stats.changed += u64::from(!unchanged);
    if status.is_server_error() || (status.is_client_error() && !unchanged) {
        let response_text = String::from_utf8_lossy(&response.1).into_owned();
        stats.violations.push(format!(
            "{request_text}: {status} {response_text}; changed: {}",
            !unchanged
        ));
    }
    drop(stats);
    Response::from_parts(response.0, Body::from(response.1))
}

/// Returns whether the member reported no quorum or no leader. In a one-member cluster, this means
/// that a busy machine starved its tasks. Nothing was appended, so the request can be retried, and
/// the response is not a violation.
fn is_starved((parts, body): &(Parts, Bytes)) -> bool {
    let code = ["quorum_lost", "no_leader"].map(|code| format!("\"code\":\"{code}\""));
    let text = String::from_utf8_lossy(body);
    parts.status == StatusCode::SERVICE_UNAVAILABLE && code.iter().any(|code| text.contains(code))
}

/// Reads the whole response. An event stream lasts as long as its plan, so it is replaced with a
/// single final event.
async fn read_response(response: Response<Body>) -> (Parts, Bytes) {
    let (parts, body) = response.into_parts();
    let content_type = parts.headers.get(header::CONTENT_TYPE);
    if content_type.is_some_and(|content_type| content_type == "text/event-stream") {
        return (
            parts,
            Bytes::from_static(b"event: end\ndata: Cancelled\n\n"),
        );
    }
    let body = body.collect().await.map(|body| body.to_bytes());
    (parts, body.unwrap_or_default())
}
