//! Ends the connections that clients opened before they were shut out.
//!
//! A firewall's reset reaches only the client. Aegis would wait for the rest of the request and
//! never exit, so the database's own socket is reset, once its request has had time to finish.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use super::{OWN_MARK, POLL_INTERVAL, Settings};
use crate::adapter::fence_source;
use crate::process::proc;
use crate::process::tcp::{self, Socket, StateFlags, Traffic};

/// How long a request may take to finish, and how long the database may then take to abandon it.
pub const REQUEST_GRACE: Duration = Duration::from_secs(5);
/// A shorter silence may be the pause before a request, or within a response.
const QUIET_MS: u32 = 100;

pub struct Clients<'a> {
    settings: &'a Settings,
    /// The sockets that were reset, or whose request could not be cut.
    inodes: Vec<u64>,
    has_cut_request: bool,
}

impl<'a> Clients<'a> {
    pub const fn of(settings: &'a Settings) -> Self {
        Self {
            settings,
            inodes: Vec::new(),
            has_cut_request: false,
        }
    }

    /// Resets each connection when its request has finished, or after `grace`. Fails if a request is
    /// left that the kernel cannot cut.
    pub async fn disconnect(&mut self, grace: Duration) -> io::Result<()> {
        let (deadline, mut first_seen) = (Instant::now() + grace, BTreeMap::new());
        loop {
            let mut is_waiting = false;
            for socket in self.connections()? {
                let traffic = socket.traffic();
                let first = *first_seen.entry(socket.remote()).or_insert(traffic);
                if !has_finished(first, traffic) && Instant::now() < deadline {
                    is_waiting = true;
                    continue;
                }
                self.has_cut_request |= awaits_response(traffic);
                match socket.reset() {
                    Ok(()) => self.inodes.push(socket.inode()),
                    Err(error) if awaits_response(traffic) => {
                        self.inodes.push(socket.inode());
                        return Err(error);
                    }
                    // The database closes an idle connection when it stops.
                    Err(_) => {}
                }
            }
            if !is_waiting {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the database has closed the sockets, which Aegis does only after the statement
    /// that it is executing. Returns whether a request may still be running.
    pub async fn settle(self) -> bool {
        let deadline = Instant::now() + REQUEST_GRACE;
        if self.inodes.is_empty() {
            return self.has_cut_request;
        }
        let owner = block_in_place(|| proc::find_socket_owner(&self.inodes));
        if let Ok(Some(pid)) = owner {
            while proc::holds_any_socket(pid, &self.inodes) {
                if Instant::now() >= deadline {
                    return true;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        owner.is_err() && self.has_cut_request
    }

    fn connections(&self) -> io::Result<Vec<Socket>> {
        let mut sockets =
            block_in_place(|| tcp::sockets(StateFlags::ESTABLISHED | StateFlags::CLOSE_WAIT))?;
        sockets.retain(|socket| {
            socket.is_at(self.settings.bind, self.settings.database.port())
                && socket.remote().ip() != fence_source(self.settings.database.ip())
                && !socket.has_mark(OWN_MARK)
        });
        Ok(sockets)
    }
}

/// Whether the client was the last to send. The kernel's times have a resolution of a few
/// milliseconds, and equal times usually mean a fast response. If the traffic is unknown, a request
/// may be running.
fn awaits_response(traffic: Option<Traffic>) -> bool {
    traffic.is_none_or(|traffic| {
        traffic.segments_received > 0
            && (traffic.segments_sent == 0 || traffic.received_ago_ms < traffic.sent_ago_ms)
    })
}

/// Whether the connection is between two requests. A busy keep-alive connection is never quiet, so an
/// exchange since `first` also counts.
fn has_finished(first: Option<Traffic>, now: Option<Traffic>) -> bool {
    let Some(now) = now.filter(|_| !awaits_response(now)) else {
        return false;
    };
    let has_exchanged = first.is_some_and(|first| {
        now.segments_sent != first.segments_sent && now.segments_received != first.segments_received
    });
    now.unacknowledged_bytes == 0 && (has_exchanged || now.sent_ago_ms >= QUIET_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_traffic_never_shows_that_a_request_has_finished() {
        let start = Some(Traffic::default());
        let responding = Some(Traffic {
            segments_sent: 1,
            segments_received: 1,
            ..Traffic::default()
        });
        assert!(awaits_response(None) && !awaits_response(start));
        assert!(has_finished(start, responding));
        assert!(!has_finished(None, responding) && !has_finished(start, None));
    }
}
