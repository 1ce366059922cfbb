//! The daemon's lease on the listener.
//!
//! The daemon renews the lease by touching a file. If the daemon dies, the lease expires, and the
//! listener replays the stored writes, lets clients in and exits. A dead daemon therefore cannot keep the
//! database closed.
//!
//! The lease ages only while the listener runs, so a jump of the wall clock or a suspended host does not
//! end it.
//!
//! The same timer detects a *pause*, in which the listener did not run for more than `PAUSE_MAX_MS`. A peer
//! waits only `PAUSE_MAX_MS` for a response, so it may have given up on a write during the pause. The
//! listener therefore reports a pause to the daemon as a possible loss.

use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use aegis_updates_host_os::{MutexExt, since_boot_ms};
use aegis_updates_node::data::fence::Order;
use aegis_updates_node::data::replication::PAUSE_MAX_MS;
use tokio::time::sleep;

use super::control::{Control, Flag};

/// How long the lease lasts without renewal. It is longer than a daemon needs to restart.
const LEASE_MS: u64 = 30_000;
const TICK: Duration = Duration::from_millis(100);

/// The listener's view of the lease.
pub(crate) struct Lease {
    /// The files through which the daemon and the listener communicate, including the lease's file.
    control: Control,
    last: Mutex<Renewal>,
}

/// The last renewal that the listener has seen.
#[derive(Default)]
struct Renewal {
    /// The modification time of the lease's file, or `None` if there is no file.
    modified: Option<SystemTime>,
    /// How long the listener has run since it first saw this value of `modified`.
    age_ms: u64,
}

impl Lease {
    pub(crate) fn new(control: Control) -> Self {
        Self {
            control,
            last: Mutex::default(),
        }
    }

    /// Whether the replay may start, because the daemon has allowed it or is gone.
    pub(crate) fn is_released(&self) -> bool {
        self.control.is_released() || self.has_expired()
    }

    /// Returns what the daemon asks of the listener. If the lease has expired, returns `Leave`, which
    /// means replay and exit.
    pub(crate) fn order(&self) -> Order {
        if self.has_expired() {
            Order::Leave
        } else {
            self.control.order()
        }
    }

    /// Ages the lease until the future is dropped. `has_peers` is true if other nodes replicate to this
    /// database. Without peers, a pause of the listener cannot lose a write.
    pub(crate) async fn keep_time(&self, has_peers: bool) {
        let mut last_ms = since_boot_ms();
        loop {
            sleep(TICK).await;
            let elapsed_ms = since_boot_ms() - last_ms;
            last_ms += elapsed_ms;
            self.tick(elapsed_ms, has_peers);
        }
    }

    /// Ages the lease by the time since the last tick. If that time was a pause, the lease does not age,
    /// and the `PAUSED` flag reports the pause if the database has peers.
    fn tick(&self, elapsed_ms: u64, has_peers: bool) {
        if elapsed_ms <= PAUSE_MAX_MS {
            self.advance(elapsed_ms);
        } else if has_peers && self.control.set(Flag::PAUSED, true).is_err() {
            // The disk may be full. This count needs no disk space, and also makes the daemon report a loss.
            self.control.note_dropped_write();
        }
    }

    fn has_expired(&self) -> bool {
        self.advance(0)
    }

    /// Ages the lease unless it has been renewed, and returns whether it has expired. A lease without a
    /// file counts as expired.
    fn advance(&self, elapsed_ms: u64) -> bool {
        let mut last = self.last.locked();
        let modified = self.control.last_renewal();
        let is_renewed = modified != last.modified;
        let age_ms = if is_renewed {
            0
        } else {
            last.age_ms + elapsed_ms
        };
        *last = Renewal { modified, age_ms };
        modified.is_none() || age_ms > LEASE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_time_without_a_renewal_ends_the_lease() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        let lease = Lease::new(control.clone());
        control.hold().unwrap();
        // This is how the file looks after the clock has stepped forward.
        let file = std::fs::File::open(directory.path().join("writes/lease")).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(!lease.is_released());
        (0..6).for_each(|_| lease.tick(5_000, true));
        assert!(!control.report().unwrap().paused);
        lease.tick(60_000, true);
        assert!(!lease.is_released() && control.report().unwrap().paused);
        lease.tick(100, true);
        assert!(lease.is_released());
        control.hold().unwrap();
        assert!(!lease.is_released());
    }
}
