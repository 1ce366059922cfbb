//! Wrappers around the testbed's polling functions that panic on a timeout.

use std::time::Duration;

use crate::wait;

/// Calls `predicate` until it returns true. Panics with `what` after `timeout`.
pub async fn wait_until(patience: Duration, what: &str, predicate: impl AsyncFnMut() -> bool) {
    let waited = wait::wait_until(patience, what, predicate).await;
    waited.unwrap_or_else(|why| panic!("{why}"));
}

/// Calls `poll` until it returns a value. Panics with `what` after `timeout`.
pub async fn wait_for<T>(
    patience: Duration,
    what: &str,
    question: impl AsyncFnMut() -> Option<T>,
) -> T {
    let found = wait::wait_for(patience, what, question).await;
    found.unwrap_or_else(|why| panic!("{why}"))
}
