//! Notices that the daemon has stopped renewing its lease, or that the listener did not run.
//!
//! The lease counts only the time in which the listener ran and saw no renewal. A step of the wall
//! clock or a suspended host therefore ends no fence.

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

pub(crate) struct Lease {
    control: Control,
    /// The last renewal, and how long the listener has run since it saw that one.
    last: Mutex<(Option<SystemTime>, u64)>,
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
        self.control.is_released() || self.advance(0)
    }

    pub(crate) fn order(&self) -> Order {
        if self.advance(0) {
            Order::Leave
        } else {
            self.control.order()
        }
    }

    /// Counts the time until the future is dropped.
    pub(crate) async fn keep_time(&self, has_peers: bool) {
        let mut last_ms = since_boot_ms();
        loop {
            sleep(TICK).await;
            let elapsed_ms = since_boot_ms() - last_ms;
            last_ms += elapsed_ms;
            self.tick(elapsed_ms, has_peers);
        }
    }

    fn tick(&self, elapsed_ms: u64, has_peers: bool) {
        if elapsed_ms <= PAUSE_MAX_MS {
            self.advance(elapsed_ms);
        } else if has_peers && self.control.set(Flag::PAUSED, true).is_err() {
            self.control.note_refusal();
        }
    }

    /// Ages the lease, and returns whether it has expired.
    fn advance(&self, elapsed_ms: u64) -> bool {
        let mut last = self.last.locked();
        let renewal = self.control.last_renewal();
        let age_ms = if last.0 == renewal {
            last.1 + elapsed_ms
        } else {
            0
        };
        *last = (renewal, age_ms);
        renewal.is_none() || age_ms > LEASE_MS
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
