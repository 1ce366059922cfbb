//! The write listener: a process that stores the writes that peers replicate while the database is
//! down, and replays them in order.
//!
//! An nftables rule sends the peers' connections to this process. It stores replicated writes and
//! forwards every other request, so a health check sees the real state of the database.
//!
//! ```text
//! storing --released, database healthy--> replaying --queue empty--> forwarding --> rule removed
//! ```
//!
//! Writes are still stored during the replay, so a new write cannot overtake an older one. The
//! daemon releases the listener (allows the replay) after it has checked the data. If the daemon
//! stops renewing its lease, the listener starts the replay without it.

mod control;
mod queue;
mod redirect;
mod upstream;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

pub use self::control::Control;
use self::queue::Queue;
use self::redirect::Redirect;
pub use self::redirect::probe;
use self::upstream::{Delivery, QUERY_PATH, REPLICATED_HEADER, Upstream};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The Aegis database accepts request bodies of up to 10 MB.
const BODY_MAX: usize = 10 << 20;
/// The most disk space that stored writes may use. Further writes are refused.
const STORE_BYTES_MAX: u64 = 256 << 20;
/// How long to keep accepting connections that were redirected just before the rule was removed.
const LINGER: Duration = Duration::from_millis(200);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Settings {
    pub database: SocketAddr,
    /// The address that the database listens on, which may be a wildcard.
    pub bind: IpAddr,
    pub peers: BTreeSet<IpAddr>,
}

struct Shared {
    upstream: Upstream,
    /// `None` once the replay is complete and writes go straight to the database.
    queue: Mutex<Option<Queue>>,
}

/// Runs until every stored write is delivered. An error is also written to a file for the daemon.
pub async fn run(settings: Settings, directory: &Path) -> Result<(), String> {
    let control = Control::new(directory);
    let Some(_lock) = control.lock().await? else {
        return Ok(());
    };
    let result = listen(settings, &control).await;
    if let Err(error) = &result {
        control.record_error(error);
    }
    result
}

/// Installs the redirect, serves the peers until the replay is complete, and removes the redirect.
async fn listen(settings: Settings, control: &Control) -> Result<(), String> {
    let queue = Queue::open(control.clone(), STORE_BYTES_MAX)?;
    let bound = TcpListener::bind((settings.bind, 0)).await;
    let listener = bound.map_err(|error| format!("cannot listen on {}: {error}", settings.bind))?;
    let port = listener
        .local_addr()
        .map_err(|error| error.to_string())?
        .port();
    let shared = Arc::new(Shared {
        upstream: Upstream(settings.database),
        queue: Mutex::new(Some(queue)),
    });
    let connections = TaskTracker::new();
    let mut redirect = Redirect::install(&settings, port).await?;
    let accept_task = tokio::spawn(accept(
        listener,
        settings.peers,
        shared.clone(),
        connections.clone(),
    ));
    control.set_active(true)?;
    replay(&shared, control).await?;
    // Stop redirecting new connections, and let the open ones finish before the table is removed.
    redirect.stop_redirecting().await;
    sleep(LINGER).await;
    accept_task.abort();
    connections.close();
    connections.wait().await;
    redirect.remove().await;
    Ok(())
}

/// Waits until the listener is released and the database is healthy, and then delivers the stored
/// writes. Returns once the queue is empty.
async fn replay(shared: &Shared, control: &Control) -> Result<(), String> {
    let mut is_healthy = false;
    loop {
        if !control.is_released() {
            is_healthy = false;
            sleep(POLL_INTERVAL).await;
            continue;
        }
        if !is_healthy && !shared.upstream.is_healthy().await {
            sleep(RETRY_PAUSE).await;
            continue;
        }
        let mut guard = shared.queue.lock().await;
        let next = block_in_place(|| guard.as_mut().map_or(Ok(None), Queue::begin_delivery))?;
        let Some(statement) = next else {
            // The daemon may be withdrawing the release right now. This side clears `active` and
            // then reads `release`, while the daemon removes `release` and then reads `active`. At
            // least one of them therefore sees the other's change.
            control.set_active(false)?;
            if control.is_released() {
                *guard = None;
                return Ok(());
            }
            control.set_active(true)?;
            continue;
        };
        drop(guard);
        let delivery = shared.upstream.deliver(statement).await;
        is_healthy = matches!(delivery, Delivery::Applied | Delivery::Rejected);
        if let Some(queue) = shared.queue.lock().await.as_mut() {
            block_in_place(|| queue.finish_delivery(delivery))?;
        }
        if !is_healthy {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Serves connections from `peers`, and closes all others.
async fn accept(
    listener: TcpListener,
    peers: BTreeSet<IpAddr>,
    shared: Arc<Shared>,
    connections: TaskTracker,
) {
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        if !peers.contains(&from.ip().to_canonical()) {
            continue;
        }
        let shared = shared.clone();
        let service = service_fn(move |request| {
            let shared = shared.clone();
            async move { Ok::<_, std::convert::Infallible>(respond(&shared, request).await) }
        });
        // Without keep-alive, no connection remains when the rule is removed.
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        connections.spawn(timeout(CONNECTION_TIMEOUT, connection));
    }
}

/// Stores a replicated write while the queue exists. Forwards every other request to the database.
async fn respond(shared: &Shared, request: Request<Incoming>) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let mut body = Body::new(body);
    if parts.method == Method::POST
        && parts.uri.path() == QUERY_PATH
        && parts.headers.contains_key(REPLICATED_HEADER)
    {
        let Ok(statement) = to_bytes(body, BODY_MAX).await else {
            return reply(StatusCode::PAYLOAD_TOO_LARGE);
        };
        if let Some(queue) = shared.queue.lock().await.as_mut() {
            return reply(if block_in_place(|| queue.push(&statement)) {
                StatusCode::OK
            } else {
                StatusCode::SERVICE_UNAVAILABLE
            });
        }
        body = Body::from(statement);
    }
    match shared.upstream.send(Request::from_parts(parts, body)).await {
        Ok(response) => response.map(Body::new),
        Err(_) => reply(StatusCode::SERVICE_UNAVAILABLE),
    }
}

fn reply(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::from(format!(
        r#"{{"success":{}}}"#,
        status.is_success()
    )));
    *response.status_mut() = status;
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    response
}
