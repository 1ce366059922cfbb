//! Closes the connections that clients opened before a restart, after letting their requests
//! finish.
//!
//! The listener's firewall rules already refuse new connections, but they cannot close an open one:
//! a reset that they send reaches only the client, so Aegis would wait for the rest of the request and
//! never exit. This module therefore resets the database's end of each connection.
//!
//! A client's connection pool replaces a connection that was reset while idle, but a request that is in
//! flight during the reset fails (it is *cut*). A connection is therefore reset when it has been quiet
//! for a while, or just after a response, when the next request is least likely. The listener does not
//! see the requests, so it infers their progress from the kernel's statistics for each socket
//! (`Traffic`). Those are *ambiguous* if the last request and the last response fall in one tick of the
//! kernel's clock: either the response was fast, or the next request has already arrived.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use aegis_updates_host_database::fence_source;
use aegis_updates_host_os::tcp::{Socket, StateFlags, Traffic};
use aegis_updates_host_os::{is_computing, proc, tcp};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use super::{ListenerSettings, OWN_MARK, POLL_INTERVAL};

/// How long a request may take to finish before it is cut. `Clients::settle` then waits up to the same time
/// for the database to close the reset sockets.
pub(crate) const REQUEST_GRACE: Duration = Duration::from_secs(5);
/// How long a connection must be silent to count as idle. A shorter silence may be the pause before
/// a request, or within a response.
const QUIET_MS: u32 = 300;
/// Replaces `QUIET_MS` for a load balancer's connection. It is shorter, because the node is drained and
/// the balancer sends no further request.
const BALANCER_QUIET_MS: u32 = 100;
/// A busy connection never stays silent for `QUIET_MS`, so it is reset once it has been silent for this
/// long after a response. A client that has not sent its next request by then is evidently pausing between
/// requests, so the reset is unlikely to cut one.
const PAUSE_MS: u32 = 4;
/// A connection that has received at most this many TCP segments may have done only its TLS handshake.
/// Its first request is then about to follow, so the handshake must not count as a finished request.
const HANDSHAKE_SEGMENTS: u32 = 4;

/// The clients' connections to the database, while one restart closes them.
pub(crate) struct Clients<'a> {
    settings: &'a ListenerSettings,
    /// The inodes of the sockets that were reset, and of any socket that had a request running and could
    /// not be reset. `settle` waits until the database has closed them.
    awaited_inodes: Vec<u64>,
    /// A reset was attempted while a request may have been running.
    has_cut_request: bool,
    /// The database's PID, cached by `is_server_busy`.
    server: Option<u32>,
}

impl<'a> Clients<'a> {
    pub(crate) const fn of(settings: &'a ListenerSettings) -> Self {
        Self {
            settings,
            awaited_inodes: Vec::new(),
            has_cut_request: false,
            server: None,
        }
    }

    /// Resets each connection when its request has finished, or after `grace`. Fails if the kernel
    /// refuses to reset a connection on which a request may be running.
    pub(crate) async fn disconnect(&mut self, grace: Duration) -> io::Result<()> {
        let began = Instant::now();
        let mut first_seen = BTreeMap::new();
        loop {
            // During the first `QUIET_MS`, this loop is cautious: it waits for connections that are still
            // being opened (`SYN_RECV`), and requires a pause of `PAUSE_MS` after a response. Later it
            // resets right after a response, because a client that never pauses would otherwise delay the
            // restart for all of `grace`.
            let is_early = began.elapsed() < grace.min(Duration::from_millis(QUIET_MS.into()));
            let pause_ms = if is_early { PAUSE_MS } else { 0 };
            let mut is_waiting = is_early && !self.connections(StateFlags::SYN_RECV)?.is_empty();
            for socket in self.connections(StateFlags::ESTABLISHED | StateFlags::CLOSE_WAIT)? {
                let (socket, has_finished) = self.inspect(socket, &mut first_seen, pause_ms);
                if has_finished || began.elapsed() >= grace {
                    self.reset(&socket)?;
                } else {
                    is_waiting = true;
                }
            }
            if !is_waiting {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the socket with fresh statistics, and whether its request has finished. `first_seen` keeps the
    /// statistics from each connection's first inspection, by the client's address.
    fn inspect(
        &mut self,
        socket: Socket,
        first_seen: &mut BTreeMap<SocketAddr, Option<Traffic>>,
        pause_ms: u32,
    ) -> (Socket, bool) {
        let is_balancer = self.settings.balancers.contains(&socket.remote().ip());
        // If the statistics are ambiguous, assume that a request is running as long as the database uses the
        // CPU. A load balancer is exempt, because it sends no new request to a drained node.
        let is_busy = !is_balancer
            && socket.traffic().is_some_and(Traffic::is_ambiguous)
            && self.is_server_busy(&socket);
        // `is_server_busy` takes time, so read the statistics again.
        let socket = socket.refreshed();
        let now = socket.traffic();
        let first = *first_seen.entry(socket.remote()).or_insert(now);
        let (Some(first), Some(now)) = (first, now) else {
            return (socket, false);
        };
        let quiet_ms = if is_balancer {
            BALANCER_QUIET_MS
        } else {
            QUIET_MS
        };
        let has_finished = !now.is_in_request(is_busy)
            && (is_quiet(now, quiet_ms) || has_just_responded(first, now, pause_ms));
        (socket, has_finished)
    }

    /// Resets one connection. Fails only if the kernel refuses and a request may be running.
    fn reset(&mut self, socket: &Socket) -> io::Result<()> {
        let may_have_request = socket.traffic().is_none_or(Traffic::awaits_response);
        self.has_cut_request |= may_have_request;
        let result = socket.reset();
        if result.is_err() && !may_have_request {
            // This is harmless, because the database closes an idle connection when it stops.
            return Ok(());
        }
        self.awaited_inodes.push(socket.inode());
        result
    }

    /// Waits up to `REQUEST_GRACE` until the database has closed the reset sockets. Aegis closes one only
    /// after it has finished that socket's statement. Returns whether a request may still be running.
    pub(crate) async fn settle(self) -> bool {
        let deadline = Instant::now() + REQUEST_GRACE;
        if self.awaited_inodes.is_empty() {
            return self.has_cut_request;
        }
        let pid = match block_in_place(|| proc::find_socket_owner(&self.awaited_inodes)) {
            Ok(Some(pid)) => pid,
            // The database has closed them all.
            Ok(None) => return false,
            // The search has failed, so a cut request may still be running.
            Err(_) => return self.has_cut_request,
        };
        while proc::holds_any_socket(pid, &self.awaited_inodes) {
            if Instant::now() >= deadline {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Whether the database, which holds `socket`, is using the CPU. Returns `true` if its process cannot
    /// be found.
    fn is_server_busy(&mut self, socket: &Socket) -> bool {
        block_in_place(|| {
            self.server = self
                .server
                .or_else(|| proc::find_socket_owner(&[socket.inode()]).ok()?);
            self.server.is_none_or(is_computing)
        })
    }

    /// Lists the clients' connections to the database that are in these TCP states. It omits the daemon's
    /// connections, which come from a reserved local address (`fence_source`) that the firewall rules let
    /// through. It also omits the listener's own sockets, which have the socket mark `OWN_MARK`.
    fn connections(&self, states: StateFlags) -> io::Result<Vec<Socket>> {
        let mut sockets = block_in_place(|| tcp::sockets(states))?;
        sockets.retain(|socket| {
            socket.is_at(self.settings.bind, self.settings.database.port())
                && socket.remote().ip() != fence_source(self.settings.database.ip())
                && !socket.has_mark(OWN_MARK)
        });
        Ok(sockets)
    }
}

/// Whether the client has received everything, and the database has sent nothing for `for_ms`.
const fn is_quiet(traffic: Traffic, for_ms: u32) -> bool {
    traffic.unacknowledged_bytes == 0 && traffic.sent_ago_ms >= for_ms
}

/// Whether a connection has completed a request since the statistics `first` were read, and has then
/// paused for `pause_ms`. The caller has checked that no request is in progress.
const fn has_just_responded(first: Traffic, now: Traffic, pause_ms: u32) -> bool {
    // A new request may just have arrived. A longer pause gives it time to show in the database's CPU use,
    // which the caller checks.
    let pause_ms = if now.is_ambiguous() {
        2 * PAUSE_MS
    } else {
        pause_ms
    };
    now.has_exchanged_since(first)
        && now.segments_received > HANDSHAKE_SEGMENTS
        && now.sent_ago_ms >= pause_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_that_cannot_be_found_counts_as_busy() {
        // No process holds a connection that has not been accepted.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let database = listener.local_addr().unwrap();
        let _client = std::net::TcpStream::connect(database).unwrap();
        let settings =
            serde_json::json!({ "database": database, "bind": "127.0.0.1", "peers": [] });
        let settings: ListenerSettings = serde_json::from_value(settings).unwrap();
        let sockets = tcp::sockets(StateFlags::ESTABLISHED | StateFlags::SYN_RECV).unwrap();
        let socket = sockets.iter().find(|it| it.local() == database).unwrap();
        assert!(Clients::of(&settings).is_server_busy(socket));
    }

    #[test]
    fn connection_in_use_is_reset_only_after_a_response() {
        // The ages of the last response and request, the unacknowledged and unsent bytes, and the
        // segments in each direction.
        for (case, [sent, received, unacknowledged, unsent, segments], expected) in [
            ("pause", [8, 12, 0, 0, 9], true),
            ("fast response", [8, 8, 90, 0, 9], true),
            ("request may follow at once", [0, 4, 90, 0, 9], false),
            ("request in the response's tick", [4, 4, 0, 0, 9], false),
            ("acknowledged fast response", [40, 40, 0, 0, 9], true),
            ("slow request", [900, 800, 0, 0, 9], false),
            ("download", [80, 120, 9000, 5000, 9], false),
            ("TLS handshake", [80, 120, 0, 0, 2], false),
        ] {
            let now = Traffic {
                sent_ago_ms: sent,
                acknowledged_ago_ms: received,
                received_ago_ms: received,
                unacknowledged_bytes: unacknowledged,
                unsent_bytes: unsent,
                segments_sent: segments,
                segments_received: segments,
            };
            assert_eq!(
                !now.is_in_request(false) && has_just_responded(Traffic::default(), now, PAUSE_MS),
                expected,
                "{case}"
            );
            assert!(!has_just_responded(now, now, 0), "{case}");
        }
    }
}
