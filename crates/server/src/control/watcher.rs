//! Rate-limited notification of applied log entries, for clients that wait for a plan or stream the
//! journal.

use std::time::Duration;

use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::{Instant, sleep_until};

/// The minimum time between wakeups. Waking a hundred watchers for every entry would cost more than
/// applying the entries, and a user does not notice this delay.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Wakes immediately for the first entry after an idle period, and then at most once per
/// `MIN_INTERVAL`.
#[derive(Debug)]
pub struct Watcher {
    applied: watch::Receiver<u64>,
    next_wake_at: Option<Instant>,
}

impl Watcher {
    pub const fn new(applied: watch::Receiver<u64>) -> Self {
        Self {
            applied,
            next_wake_at: None,
        }
    }

    /// Waits until an entry has been applied since the previous call returned. Fails if the member
    /// is shutting down.
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        if let Some(until) = self.next_wake_at {
            sleep_until(until).await;
        }
        self.applied.changed().await?;
        self.next_wake_at = Some(Instant::now() + MIN_INTERVAL);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn burst_causes_one_delayed_wakeup() {
        let (applied, receiver) = watch::channel(0);
        let mut watcher = Watcher::new(receiver);
        applied.send_replace(1);
        watcher.changed().await.unwrap();
        let first_wakeup_at = Instant::now();
        for index in 2..=1_000 {
            applied.send_replace(index);
        }
        watcher.changed().await.unwrap();
        assert_eq!(first_wakeup_at.elapsed(), MIN_INTERVAL);
        let next_wakeup = tokio::time::timeout(MIN_INTERVAL * 2, watcher.changed()).await;
        assert!(next_wakeup.is_err(), "no entry was applied after the burst");
    }
}
