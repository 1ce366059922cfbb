//! Replays stored writes to a restarted database.
//!
//! The listener has stored the SQL statements that peers replicated in a queue. Once the database (the
//! *upstream*) is up and the daemon has released the hold, this file delivers them, one at a time and
//! oldest first.
//!
//! New statements queue behind the stored ones, so the order is kept. If they arrive faster than the
//! replay delivers, they bypass the queue instead (`is_overtaking`), and the listener reports that
//! reordering to the daemon.

use std::time::Duration;

use anyhow::Result;
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::Listener;
use super::upstream::Delivery;

/// If the queue is no shorter after this much replay, new writes are let past it.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(30);

/// Watches whether a replay is shrinking the queue.
#[derive(Default)]
struct Progress {
    /// When the queue's length was last sampled, and that length.
    sample: Option<(Instant, usize)>,
}

impl Progress {
    /// Takes a sample once per `CATCH_UP_INTERVAL`, and returns true if the queue has not shrunk.
    ///
    /// Aegis rewrites its SQL file for each statement, so with large tables the peers can add
    /// statements faster than one connection delivers them. The replay would then never end.
    fn detect_stall(&mut self, now: Instant, length: usize) -> bool {
        if self
            .sample
            .is_some_and(|(at, _)| now - at < CATCH_UP_INTERVAL)
        {
            return false;
        }
        let previous = self.sample.replace((now, length));
        previous.is_some_and(|(_, previous_length)| length >= previous_length)
    }
}

impl Listener {
    /// Whether the database is ready for the replay, which normally needs a passed health check. If no peer
    /// replicates to this node, an open port suffices: there is nothing to deliver, and the database may
    /// use TLS, which the listener's health check does not support.
    pub(super) async fn is_database_up(&self) -> bool {
        if self.settings.peers.is_empty() {
            self.upstream.is_listening().await
        } else {
            self.upstream.is_healthy().await
        }
    }

    /// Delivers the stored statements, and sets `progressed_at` after each one that the database runs.
    ///
    /// Returns false if the database has stopped accepting statements, so that the caller tries again
    /// later. Returns true once nothing is left to deliver, or if the daemon has suspended the replay for
    /// another restart (`is_released` is false).
    pub(super) async fn replay(&self, progressed_at: &mut Instant) -> Result<bool> {
        // The measurement starts again with each call. An HTTP 429 or 503 from the database ends the call,
        // so time lost to such responses never makes new statements bypass the queue.
        let mut progress = Progress::default();
        loop {
            let mut guard = self.state.lock().await;
            let state = &mut *guard;
            // There is no queue while the peers' writes go straight to the database.
            let Some(queue) = &mut state.queue else {
                return Ok(true);
            };
            if !self.lease.is_released() {
                return Ok(true);
            }
            if progress.detect_stall(Instant::now(), queue.length()) {
                state.is_overtaking = true;
                block_in_place(|| queue.note_reordering())?;
            }
            let Some(statement) = block_in_place(|| queue.begin_delivery())? else {
                return Ok(true);
            };
            // Unlock the queue, so that peers can add statements during the delivery.
            drop(guard);
            let delivery = self.upstream.deliver(statement).await;
            if let Some(queue) = self.state.lock().await.queue.as_mut() {
                block_in_place(|| queue.finish_delivery(delivery))?;
            }
            match delivery {
                Delivery::Applied | Delivery::Rejected => *progressed_at = Instant::now(),
                Delivery::NotApplied | Delivery::InDoubt => return Ok(false),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_stalls_if_an_interval_leaves_the_queue_no_shorter() {
        let (start, mut progress) = (Instant::now(), Progress::default());
        for (case, seconds, length, expected) in [
            ("first sample", 0, 10, false),
            ("within the interval", 29, 50, false),
            ("shorter", 30, 9, false),
            ("unchanged", 60, 9, true),
            ("longer", 90, 12, true),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(progress.detect_stall(now, length), expected, "{case}");
        }
    }
}
