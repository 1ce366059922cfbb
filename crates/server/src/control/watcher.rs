//! Waking whoever follows what is applied: clients that wait for a plan, and streams of its journal.

use std::time::Duration;

use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::{Instant, sleep_until};

/// A hundred watchers that every entry woke would cost more than the entries do, and a person sees no difference.
const REST: Duration = Duration::from_millis(100);

/// Wakes at the first entry after a pause, and then so often at most.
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

    /// Waits for an entry that was applied after the last such wait ended. An error: this member stops.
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
        // The rest began a moment before this test looked at the clock.
        assert!(woken.elapsed() >= REST / 2, "{:?}", woken.elapsed());
        let again = tokio::time::timeout(REST * 2, watcher.changed()).await;
        assert!(again.is_err(), "nothing came after the burst");
    }
}
