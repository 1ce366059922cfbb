//! Makes the request of a client wait that shares a peer's address, and so has reached the listener.
//!
//! Its connection is already accepted, and a proxy does not repeat a write that it has sent. The body
//! stays in the kernel's buffers during the wait.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aegis_updates_core::data::fence::Mode;
use axum::body::{Body, Bytes, HttpBody};
use futures_util::StreamExt;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{CLIENT_WAIT, Listener};
use crate::process::tcp;

const REQUESTS_MAX: u64 = 1024;
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub struct Connection {
    pub local: SocketAddr,
    pub remote: SocketAddr,
}

/// Returns a slot for each request that may wait. Each needs two files, and half of all files are left
/// for the peers' writes.
pub fn slots() -> Semaphore {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    Semaphore::new((files / 4).min(REQUESTS_MAX) as usize)
}

/// Waits until the database serves clients, and returns a token that delays the next fence. Returns
/// `None` if the request must not be delivered.
pub async fn admit(listener: &Listener, connection: Connection) -> Option<TaskTrackerToken> {
    let deadline = Instant::now() + CLIENT_WAIT;
    if let Some(token) = try_admit(listener).await {
        return Some(token);
    }
    let _slot = listener.waiting_slots.try_acquire().ok()?;
    while may_wait(listener, deadline).await && connection.is_open() {
        sleep(CHECK_INTERVAL).await;
        if let Some(token) = try_admit(listener).await {
            return connection.is_open().then_some(token);
        }
    }
    None
}

/// A listener that has ended knows nothing of the next one's fence, so it keeps no request.
async fn may_wait(listener: &Listener, deadline: Instant) -> bool {
    let rules = &listener.state.lock().await.rules;
    listener.settings.clients_wait
        && rules.mode() != Mode::Off
        && (rules.makes_clients_wait() || Instant::now() < deadline)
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
    pub fn guard(self, body: Body) -> Body {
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
