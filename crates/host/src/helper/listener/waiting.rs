//! Makes a client's request wait inside the listener until the restarted database can serve it.
//!
//! During a restart, the listener's firewall rules shut clients out (the *fence*), and most clients
//! wait in their own kernel. A client that shares a peer's address, such as a proxy on the peer's
//! host, is instead diverted to the listener with the peer's replicated writes. Its connection is
//! already accepted, and a proxy does not repeat a write that it has sent, so the request is kept
//! here. Its body stays in the kernel's buffers.
//!
//! Waiting writes form a line: each takes its *turn* (`Listener::turn`) in order of arrival.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use aegis_updates_host_os::tcp;
use aegis_updates_model::data::fence::CLIENT_WAIT;
use aegis_updates_node::data::fence::Mode;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{Request, Response};
use futures_util::StreamExt;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::{MutexGuard, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Listener;

/// The most requests that may wait at once.
const REQUESTS_MAX: u64 = 1024;
/// How long a write waits for a database that has crashed. No restart is known to make progress then.
const CRASH_WAIT: Duration = Duration::from_secs(10);
/// The pause between two writes that have waited. Aegis replicates a statement after its response,
/// and simultaneous ones in any order, so without a pause the peers could apply them out of order.
const WRITE_GAP: Duration = Duration::from_millis(5);
/// How long a write keeps its turn while it waits for its response.
const TURN_MAX: Duration = Duration::from_millis(250);
/// From this long after the wait has ended, a write keeps its turn only for `WRITE_GAP`, so that a
/// long line of slow writes still clears.
const ORDER_MAX: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The addresses of a client's connection, by which the kernel is asked whether it is still open.
#[derive(Clone, Copy)]
pub(crate) struct Connection {
    pub local: SocketAddr,
    pub remote: SocketAddr,
}

/// Raises this process's limit of open files, and returns a slot for each request that may wait. A
/// request needs two files, and half of all files are left for the peers' writes.
pub(crate) fn slots() -> Semaphore {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    Semaphore::new((files / 4).min(REQUESTS_MAX) as usize)
}

/// Runs `send` once the database serves clients. Returns `None` without running it if the client has
/// gone, its time is up or too many requests are waiting.
pub(crate) async fn deliver<T>(
    listener: &Listener,
    connection: Connection,
    is_write: bool,
    send: impl Future<Output = T>,
) -> Option<T> {
    let arrived = Instant::now();
    let mut send = pin!(send);
    let is_line_empty = listener.turn.try_lock().is_ok();
    if is_line_empty && let Some(token) = try_admit(listener).await {
        let _delays_fence = is_write.then_some(token);
        return Some(send.await);
    }

    let slot = listener.waiting_slots.try_acquire().ok()?;
    let mut turn = match is_write {
        true => Some(await_turn(listener, connection).await?),
        false => None,
    };
    let token = loop {
        match try_admit(listener).await {
            _ if !connection.is_open() => return None,
            Some(token) => break token,
            None if may_wait(listener, arrived).await => sleep(CHECK_INTERVAL).await,
            // The wait may be over because the fence has just ended, so try once more.
            None => break try_admit(listener).await?,
        }
        if let Some(last_waited_at) = &mut turn {
            **last_waited_at = Instant::now();
        }
    };
    drop(slot);

    let _delays_fence = is_write.then_some(token);
    // A write keeps its turn until its response, but only for a limited time.
    if let Some(last_waited_at) = turn {
        let limit = match last_waited_at.elapsed() < ORDER_MAX {
            true => TURN_MAX,
            false => WRITE_GAP,
        };
        if let Ok(response) = timeout(limit, &mut send).await {
            // Writes that arrived after the wait get no gap, or steady traffic would never let the
            // line empty.
            if arrived < *last_waited_at {
                sleep(WRITE_GAP).await;
            }
            return Some(response);
        }
    }
    Some(send.await)
}

/// Waits until this write is the first in line. Returns `None` if its client has gone.
async fn await_turn(
    listener: &Listener,
    connection: Connection,
) -> Option<MutexGuard<'_, Instant>> {
    let mut turn = pin!(listener.turn.lock());
    while connection.is_open() {
        if let Ok(turn) = timeout(TURN_MAX, &mut turn).await {
            return Some(turn);
        }
    }
    None
}

/// Repeats a client's health check until the database responds, or returns `None` once it may wait
/// no longer. Aegis's own clients send one for each new connection, and a systemd unit may send one
/// to complete its start.
///
/// A health check writes nothing, so it passes the fence. The database can therefore close its port
/// or exit with the check under way.
pub(crate) async fn check_health(
    listener: &Listener,
    connection: Connection,
    request: Request<Bytes>,
) -> Option<Response<Body>> {
    let arrived = Instant::now();
    if let Some(response) = try_check(listener, &request).await {
        return Some(response);
    }
    let _slot = listener.waiting_slots.try_acquire().ok()?;
    while connection.is_open() && may_wait(listener, arrived).await {
        sleep(CHECK_INTERVAL).await;
        if let Some(response) = try_check(listener, &request).await {
            return Some(response);
        }
    }
    // The database may have started, and the fence ended, since.
    try_check(listener, &request).await
}

/// Sends the health check once. Returns `None` if the database does not respond.
async fn try_check(listener: &Listener, request: &Request<Bytes>) -> Option<Response<Body>> {
    // Unlike `send`, this times out if a firewall drops the connection.
    if !listener.upstream.is_listening().await {
        return None;
    }
    listener
        .upstream
        .send(request.clone().map(Body::from))
        .await
        .ok()
}

/// Whether a request that came in at `arrived` may keep waiting.
async fn may_wait(listener: &Listener, arrived: Instant) -> bool {
    let rules = &listener.state.lock().await.rules;
    let limit = match rules.mode() {
        Mode::Closing | Mode::Fenced => return rules.makes_clients_wait(),
        // A listener that has ended knows nothing of the next one's fence, so it keeps no request.
        Mode::Off => return false,
        // No restart is in progress, so the database has crashed.
        _ if listener.lease.is_released() => CRASH_WAIT,
        _ => CLIENT_WAIT.as_duration(),
    };
    listener.settings.clients_wait && arrived.elapsed() < limit
}

/// Returns a token if clients are let in and the database's port is open. The next fence waits
/// until the token is dropped.
async fn try_admit(listener: &Listener) -> Option<TaskTrackerToken> {
    let token = {
        let state = listener.state.lock().await;
        (!state.rules.mode().shuts_clients_out()).then(|| listener.forwarded_writes.token())?
    };
    // After a crash, no client is shut out but the port is closed.
    listener.upstream.is_listening().await.then_some(token)
}

impl Connection {
    fn is_open(self) -> bool {
        tcp::is_established(self.local, self.remote)
    }

    /// Returns a body that fails if its client has gone. If a body exceeds the kernel's buffers, the
    /// client's close arrives only with its last part.
    pub(crate) fn guard(self, body: Body) -> Body {
        if body.is_end_stream() {
            return body;
        }
        let check = move |part: Result<Bytes, axum::Error>| match self.is_open() {
            true => part.map_err(io::Error::other),
            false => Err(io::ErrorKind::ConnectionAborted.into()),
        };
        Body::from_stream(body.into_data_stream().map(check))
    }
}
