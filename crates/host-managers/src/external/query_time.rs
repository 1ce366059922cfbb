//! Measures the status queries, so that a slow process manager is not mistaken for a slow database.

use std::sync::atomic::{AtomicU64, Ordering};

use aegis_updates_model::base::duration::Millis;
use tokio::time::Instant;

const SLOW_SECONDS: u64 = 5;

#[derive(Debug, thiserror::Error)]
#[error("the process manager is slow: a status query took at least {0}")]
pub(super) struct SlowQuery(Millis);

/// The duration of the latest query, in whole seconds.
#[derive(Default)]
pub(super) struct QueryTime(AtomicU64);

/// Records a lower bound if the caller's timeout abandons the query.
struct Running<'a> {
    seconds: &'a AtomicU64,
    since: Instant,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let elapsed = self.since.elapsed().as_secs();
        self.seconds.fetch_max(elapsed, Ordering::Relaxed);
    }
}

impl QueryTime {
    pub(super) async fn measure<T>(&self, query: impl Future<Output = T>) -> T {
        let since = Instant::now();
        let _running = Running {
            seconds: &self.0,
            since,
        };
        let result = query.await;
        self.0.store(since.elapsed().as_secs(), Ordering::Relaxed);
        result
    }

    pub(super) fn slow(&self) -> Option<SlowQuery> {
        let seconds = self.0.load(Ordering::Relaxed);
        (seconds >= SLOW_SECONDS).then(|| SlowQuery(Millis::seconds(seconds)))
    }
}
