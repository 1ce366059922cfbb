//! Makes a client's request wait inside the listener until the restarted database can serve it.
//!
//! During a fence, most clients wait because the firewall rules drop their packets. But the rules cannot tell
//! a peer from a client with the same address, such as a proxy on the peer's host, so they divert that client
//! to the listener. Rejecting its request would fail it, because a proxy does not repeat a write that it has
//! sent. The request therefore waits here, with its body in the kernel's buffers.
//!
//! Waiting writes form a *line*, so that they reach the database in order of arrival. The write that holds
//! the lock `Listener::turn` is first in line, and has the *turn*. Reads wait too, but not in line.
//!
//! For example, writes A and B arrive during a restart. A takes the turn and polls the database, while B waits
//! for the lock. Once the database is back, A is sent. B gets the turn `WRITE_GAP` after A's response, or after
//! `TURN_MAX` if A is slow.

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
/// How long a request waits for a database that has crashed. It is shorter than the wait during a planned
/// restart, because nothing shows that the database is coming back.
const CRASH_WAIT: Duration = Duration::from_secs(10);
/// The pause between two writes that have waited. Aegis replicates a statement only after it has responded,
/// and replicates simultaneous statements in any order. Without a pause, the peers could reorder the
/// writes.
const WRITE_GAP: Duration = Duration::from_millis(5);
/// How long a write that has been sent keeps the turn while it waits for the database's response.
const TURN_MAX: Duration = Duration::from_millis(250);
/// For this long after the database has come back, a write may keep the turn for `TURN_MAX`. After that, it
/// keeps the turn only for `WRITE_GAP`, so that a long line of slow writes still clears.
const ORDER_MAX: Duration = Duration::from_secs(3);
/// How often a waiting request checks whether the database is back.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The first place in line. It guards the last time at which the first write found the database unavailable.
/// Once the line moves, that is about when the database came back.
type Turn<'a> = MutexGuard<'a, Instant>;

/// The addresses of a client's connection, by which the kernel is asked whether it is still open.
#[derive(Clone, Copy)]
pub(crate) struct Connection {
    pub local: SocketAddr,
    pub remote: SocketAddr,
}

/// Raises this process's limit of open files, and returns a semaphore with a permit for each request that
/// may wait. Half of the limit is reserved for the peers' writes, and each request needs two open files, so
/// the permits are at most a quarter of the limit.
pub(crate) fn slots() -> Semaphore {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    Semaphore::new((files / 4).min(REQUESTS_MAX) as usize)
}

/// Runs `send`, which forwards the request, once the database serves clients. Returns `None` without
/// running it if the client has disconnected, the request has waited too long, or too many requests are
/// waiting.
pub(crate) async fn deliver<T>(
    listener: &Listener,
    connection: Connection,
    is_write: bool,
    send: impl Future<Output = T>,
) -> Option<T> {
    let arrived = Instant::now();
    // Forward at once, unless that would overtake a waiting write or the database is not serving.
    let is_line_empty = listener.turn.try_lock().is_ok();
    if is_line_empty && let Some(token) = try_admit(listener).await {
        let _delays_fence = is_write.then_some(token);
        return Some(send.await);
    }

    let slot = listener.waiting_slots.try_acquire().ok()?;
    let mut turn = if is_write {
        Some(await_turn(listener, connection).await?)
    } else {
        None
    };
    let token = await_admission(listener, connection, arrived, &mut turn).await?;
    drop(slot);

    let _delays_fence = is_write.then_some(token);
    match turn {
        Some(turn) => Some(send_in_turn(turn, arrived, send).await),
        None => Some(send.await),
    }
}

/// Waits until `try_admit` returns a token, and meanwhile keeps the time in a write's `turn` current. Returns
/// `None` if the client has gone or may wait no longer.
async fn await_admission(
    listener: &Listener,
    connection: Connection,
    arrived: Instant,
    turn: &mut Option<Turn<'_>>,
) -> Option<TaskTrackerToken> {
    loop {
        let token = try_admit(listener).await;
        if !connection.is_open() {
            return None;
        }
        if token.is_some() {
            return token;
        }
        if !may_wait(listener, arrived).await {
            // The reason may be that the fence has just ended, so try once more.
            return try_admit(listener).await;
        }
        sleep(CHECK_INTERVAL).await;
        if let Some(unavailable_at) = turn {
            **unavailable_at = Instant::now();
        }
    }
}

/// Sends a write, and passes the turn on when the response arrives or is slow to arrive.
async fn send_in_turn<T>(turn: Turn<'_>, arrived: Instant, send: impl Future<Output = T>) -> T {
    let mut send = pin!(send);
    let came_back_at = *turn;
    let limit = if came_back_at.elapsed() < ORDER_MAX {
        TURN_MAX
    } else {
        WRITE_GAP
    };
    let Ok(response) = timeout(limit, &mut send).await else {
        drop(turn);
        return send.await;
    };
    // Pause only after a write that arrived while the database was unavailable. If later writes paused too,
    // steady traffic would never let the line empty.
    if arrived < came_back_at {
        sleep(WRITE_GAP).await;
    }
    response
}

/// Waits until this write is the first in line. Returns `None` if its client has gone.
async fn await_turn(listener: &Listener, connection: Connection) -> Option<Turn<'_>> {
    // Keep one future across the checks of the connection, because a new one would join the end of the line.
    let mut place_in_line = pin!(listener.turn.lock());
    while connection.is_open() {
        if let Ok(turn) = timeout(TURN_MAX, &mut place_in_line).await {
            return Some(turn);
        }
    }
    None
}

/// Repeats a client's health check until the database responds. Returns `None` if the check may wait no
/// longer. Aegis's client libraries send a health check for each new connection, and a systemd unit may
/// send one to complete its start.
///
/// A health check writes nothing, so it is forwarded even during the fence and is safe to repeat. It can
/// fail midway, because the restart does not wait for it before stopping the database.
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
    // The wait may have ended because the database is back, so try once more.
    try_check(listener, &request).await
}

/// Sends the health check once. Returns `None` if the database does not respond.
async fn try_check(listener: &Listener, request: &Request<Bytes>) -> Option<Response<Body>> {
    // Test the port first. If a firewall drops the connection, this test times out, but `send` would hang.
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
        // Clients are shut out. `rules` times that period for all clients together, and stops making them
        // wait after `CLIENT_WAIT`.
        Mode::Closing | Mode::Fenced => return rules.makes_clients_wait(),
        // This listener is exiting. It would not know about a fence that the next listener raises, so it
        // must not keep a request to send later.
        Mode::Off => return false,
        // Clients are let in, but the database is down. `is_released` means that the daemon has finished
        // its restart or is gone, so the database is assumed to have crashed.
        _ if listener.lease.is_released() => CRASH_WAIT,
        _ => CLIENT_WAIT.as_duration(),
    };
    listener.settings.clients_wait && arrived.elapsed() < limit
}

/// Returns a token if clients are let in and the database's port is open. A write keeps its token until the
/// response arrives, and the next fence begins only once every token is dropped. A forwarded write
/// therefore cannot change the data during a fence.
async fn try_admit(listener: &Listener) -> Option<TaskTrackerToken> {
    let token = {
        let state = listener.state.lock().await;
        if state.rules.mode().shuts_clients_out() {
            return None;
        }
        listener.forwarded_writes.token()
    };
    // After a crash, no client is shut out but the port is closed.
    listener.upstream.is_listening().await.then_some(token)
}

impl Connection {
    fn is_open(self) -> bool {
        tcp::is_established(self.local, self.remote)
    }

    /// Wraps a request's body so that it fails if the client disconnects. The database then does not run a
    /// request that its client has abandoned.
    ///
    /// The check before sending is not enough. If a body exceeds the kernel's buffers, the client's close
    /// arrives only after the rest of the body, so each part is checked as it is forwarded.
    pub(crate) fn abort_on_disconnect(self, body: Body) -> Body {
        if body.is_end_stream() {
            return body;
        }
        let check = move |part: Result<Bytes, axum::Error>| {
            if !self.is_open() {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            part.map_err(io::Error::other)
        };
        Body::from_stream(body.into_data_stream().map(check))
    }
}
