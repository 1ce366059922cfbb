//! Rate-limited notification of applied log entries, for clients that wait for a plan or stream the
//! journal.

use std::time::Duration;

use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::{Instant, sleep_until};

/// The minimum time between wakeups. Waking a hundred watchers for every entry would cost more than
/// applying the entries, and a user does not notice this delay.
const REST: Duration = Duration::from_millis(100);

/// Wakes immediately for the first entry after an idle period, and then at most once per
/// `MIN_INTERVAL`.
#[derive(Debug)]
pub struct Watcher {
    applied: watch::Receiver<u64>,
    rests_until: Option<Instant>,
}

impl Watcher {
    pub const fn new(applied: watch::Receiver<u64>) -> Self {
        Self {
            applied,
            rests_until: None,
        }
    }

    /// Waits until an entry has been applied since the previous call returned. Fails if the member
    /// is shutting down.
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        if let Some(until) = self.rests_until {
            sleep_until(until).await;
        }
        self.applied.changed().await?;
        self.rests_until = Some(Instant::now() + REST);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_burst_of_entries_wakes_once_more_and_no_sooner_than_after_a_rest() {
        let (applied, receiver) = watch::channel(0);
        let mut watcher = Watcher::new(receiver);
        applied.send_replace(1);
        watcher.changed().await.unwrap();
        let woken = Instant::now();
        for index in 2..=1_000 {
            applied.send_replace(index);
        }
        watcher.changed().await.unwrap();
        // The interval started slightly before the test read the clock.
        assert!(woken.elapsed() >= REST / 2, "{:?}", woken.elapsed());
        let again = tokio::time::timeout(REST * 2, watcher.changed()).await;
        assert!(again.is_err(), "no entry was applied after the burst");
    }
}
