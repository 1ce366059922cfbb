//! Makes the request of a client wait that shares a peer's address, and so has reached the listener.
//!
//! Its connection is already accepted, and a proxy does not repeat a write that it has sent. The body
//! stays in the kernel's buffers during the wait.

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

const REQUESTS_MAX: u64 = 1024;
/// How long a write waits for a database that has crashed. No restart is known to make progress then.
const CRASH_WAIT: Duration = Duration::from_secs(10);
/// Aegis replicates a statement after its response, and simultaneous ones in any order.
const WRITE_GAP: Duration = Duration::from_millis(5);
/// How long one slow write delays the next.
const TURN_MAX: Duration = Duration::from_millis(250);
/// From this long after the fence, one write delays the next only by `WRITE_GAP`.
const ORDER_MAX: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(crate) struct Connection {
    pub local: SocketAddr,
    pub remote: SocketAddr,
}

/// Returns a slot for each request that may wait. Each needs two files, and half of all files are left
/// for the peers' writes.
pub(crate) fn slots() -> Semaphore {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    Semaphore::new((files / 4).min(REQUESTS_MAX) as usize)
}

/// Runs `send` once the database serves clients. Returns `None` if the request must not be delivered.
/// Writes that had to wait are sent in order of arrival, and delay the next fence.
pub(crate) async fn deliver<T>(
    listener: &Listener,
    connection: Connection,
    is_write: bool,
    send: impl Future<Output = T>,
) -> Option<T> {
    let (arrived, mut send) = (Instant::now(), pin!(send));
    if listener.turn.try_lock().is_ok()
        && let Some(token) = try_admit(listener).await
    {
        let _writing = is_write.then_some(token);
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
            // The fence may have ended since.
            None => break try_admit(listener).await?,
        }
        if let Some(opened_at) = &mut turn {
            **opened_at = Instant::now();
        }
    };
    drop(slot);
    let _writing = is_write.then_some(token);
    if let Some(opened_at) = turn {
        let limit = if opened_at.elapsed() < ORDER_MAX {
            TURN_MAX
        } else {
            WRITE_GAP
        };
        if let Ok(response) = timeout(limit, &mut send).await {
            // Writes that keep arriving must not keep the line alive.
            if arrived < *opened_at {
                sleep(WRITE_GAP).await;
            }
            return Some(response);
        }
    }
    Some(send.await)
}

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

/// Repeats a health check until the database responds, or returns `None` once it may wait no longer.
/// Aegis's own clients send one for each new connection, and a unit may send one to complete its start.
///
/// It passes the fence, so the database can close its port or exit with the check under way.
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

async fn may_wait(listener: &Listener, arrived: Instant) -> bool {
    let rules = &listener.state.lock().await.rules;
    let limit = match rules.mode() {
        Mode::Closing | Mode::Fenced => return rules.makes_clients_wait(),
        // A listener that has ended knows nothing of the next one's fence, so it keeps no request.
        Mode::Off => return false,
        _ if listener.lease.is_released() => CRASH_WAIT,
        _ => CLIENT_WAIT.as_duration(),
    };
    listener.settings.clients_wait && arrived.elapsed() < limit
}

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
