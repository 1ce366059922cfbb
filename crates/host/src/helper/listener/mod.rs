//! The listener: a process that keeps every write away from the database during its restart. It
//! stores those that peers replicate, and replays them in order.
//!
//! One nftables rule refuses clients. Another sends the peers' connections to this process, which
//! stores replicated writes and forwards reads, so a health check sees the real state of the
//! database. The time until the replay begins is a *fence*: the data is known not to change.
//!
//! ```text
//! storing --released, database healthy--> replaying --queue empty--> forwarding --> rule removed
//! ```
//!
//! Writes are still stored during the replay, so a new write cannot overtake an older one. If the
//! queue does not shrink, new writes are let past it, and that is reported as a possible loss. The
//! daemon releases the listener (allows the replay) after it has checked the data. If the daemon
//! stops renewing its lease, the listener starts the replay without it.

mod conntrack;
mod control;
mod queue;
mod redirect;
#[cfg(test)]
mod tests;
mod upstream;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio::io::{copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;

use self::conntrack::Redirected;
pub use self::control::{Control, fence_marker};
use self::queue::Queue;
use self::redirect::Redirect;
pub use self::redirect::probe;
use self::upstream::{Delivery, QUERY_PATH, REPLICATED_HEADER, Upstream};

/// If the queue is no shorter after this much replay, new writes are let past it.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The Aegis database accepts request bodies of up to 10 MB.
const BODY_MAX: usize = 10 << 20;
/// The most disk space that stored writes may use. Further writes are refused.
const STORE_BYTES_MAX: u64 = 256 << 20;
/// How long to keep accepting connections that were redirected just before the rule was removed.
const LINGER: Duration = Duration::from_millis(200);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Aegis stops waiting for a response after this long.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub database: SocketAddr,
    /// The address that the database listens on, which may be a wildcard.
    pub bind: IpAddr,
    /// Empty if no peer replicates to this node.
    pub peers: BTreeSet<IpAddr>,
    #[serde(default)]
    pub refuses_clients: bool,
}

struct Shared {
    upstream: Upstream,
    /// `None` once the replay is complete and writes go straight to the database.
    queue: Mutex<Option<Queue>>,
    settings: Settings,
    /// New replicated writes go straight to the database, although the queue is not empty.
    is_overtaking: AtomicBool,
}

/// Runs until every stored write is delivered. An error is also written to a file for the daemon.
pub async fn run(settings: Settings, directory: &Path) -> Result<(), String> {
    let control = Control::new(directory);
    let Some(_lock) = control.lock().await? else {
        return Ok(());
    };
    let redirected = Arc::new(Redirected::default());
    let result = listen(settings, &control, redirected.clone()).await;
    if let Err(error) = &result {
        control.record_error(error);
    }
    // A failure loses no stored write, and the entries expire.
    let _ = block_in_place(|| redirected.delete_entries());
    result
}

/// Installs the redirect, serves the peers until the replay is complete, and removes the redirect.
async fn listen(
    settings: Settings,
    control: &Control,
    redirected: Arc<Redirected>,
) -> Result<(), String> {
    control.lower_fence()?;
    control.set_open(false)?;
    control.set_marker(settings.refuses_clients)?;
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
        settings: settings.clone(),
        is_overtaking: AtomicBool::new(false),
    });
    let connections = TaskTracker::new();
    let mut redirect = Redirect::install(&settings, port).await?;
    let accept_task = tokio::spawn(accept(
        listener,
        settings.peers,
        shared.clone(),
        connections.clone(),
        redirected,
    ));
    control.set_active(true)?;
    tokio::select! {
        replayed = replay(&shared, control) => replayed?,
        () = redirect.lost() => return Err("nft exited, which removed its rules".to_owned()),
    }
    // Stop redirecting new connections, and let the open ones finish before the table is removed.
    control.set_open(redirect.stop_redirecting().await)?;
    sleep(LINGER).await;
    accept_task.abort();
    connections.close();
    connections.wait().await;
    redirect.remove().await;
    control.set_marker(false)
}

/// Waits until the listener is released and the database is healthy, and then delivers the stored
/// writes. Returns once the queue is empty.
async fn replay(shared: &Shared, control: &Control) -> Result<(), String> {
    let (mut is_healthy, mut is_fenced, mut fences) = (false, false, 0);
    // When the queue's length was last noted during the replay, and that length.
    let mut progress: Option<(Instant, usize)> = None;
    loop {
        if !control.is_released() {
            (is_healthy, progress) = (false, None);
            // Writes that were let past the queue may still be on their way.
            let was_overtaking = shared.is_overtaking.swap(false, Ordering::Relaxed);
            if shared.settings.refuses_clients && !is_fenced && !was_overtaking {
                (is_fenced, fences) = (true, fences + 1);
                control.raise_fence(fences)?;
            }
            sleep(POLL_INTERVAL).await;
            continue;
        }
        // Without peers, the database may use TLS, and there is nothing to deliver.
        is_healthy = is_healthy
            || match shared.settings.peers.is_empty() {
                true => shared.upstream.is_listening().await,
                false => shared.upstream.is_healthy().await,
            };
        if !is_healthy {
            sleep(RETRY_PAUSE).await;
            continue;
        }
        if std::mem::take(&mut is_fenced) {
            control.lower_fence()?;
        }
        let mut guard = shared.queue.lock().await;
        // Aegis rewrites its SQL file for each statement, so with large tables the peers can add
        // statements faster than one connection delivers them.
        if let Some(queue) = guard.as_mut()
            && progress.is_none_or(|(at, _)| at.elapsed() >= CATCH_UP_INTERVAL)
        {
            let before = progress.replace((Instant::now(), queue.length()));
            if before.is_some_and(|(_, length)| queue.length() >= length) {
                shared.is_overtaking.store(true, Ordering::Relaxed);
                block_in_place(|| queue.note_reordering())?;
            }
        }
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
    redirected: Arc<Redirected>,
) {
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        if !peers.contains(&from.ip().to_canonical()) {
            continue;
        }
        if let Ok(local) = stream.local_addr() {
            redirected.insert(local, from);
        }
        connections.spawn(timeout(CONNECTION_TIMEOUT, serve(stream, shared.clone())));
    }
}

/// Serves one request. Without keep-alive, no connection remains when the rule is removed.
async fn serve(mut stream: TcpStream, shared: Arc<Shared>) {
    let service = service_fn(|request| async {
        Ok::<_, std::convert::Infallible>(respond(&shared, request).await)
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(&mut stream), service);
    // Only the peer's close shows that the response has arrived. Until then, a retransmission needs
    // the table.
    if connection.await.is_ok() {
        let _ = timeout(CLOSE_TIMEOUT, copy(&mut stream, &mut sink())).await;
    }
}

/// Stores a replicated write while the queue exists, and refuses any other request that could change
/// data, because a client may share a peer's address. Forwards the rest to the database.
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
        if let Some(queue) = shared.queue.lock().await.as_mut()
            && !shared.is_overtaking.load(Ordering::Relaxed)
        {
            return reply(if block_in_place(|| queue.push(&statement)) {
                StatusCode::OK
            } else {
                StatusCode::SERVICE_UNAVAILABLE
            });
        }
        body = Body::from(statement);
    } else if !parts.method.is_safe()
        && !parts.uri.path().starts_with("/api/v1/cluster/")
        && shared.settings.refuses_clients
        && shared.queue.lock().await.is_some()
    {
        return reply(StatusCode::SERVICE_UNAVAILABLE);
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
