//! Wrappers around the testbed's polling functions that panic on a timeout.

use std::time::Duration;

use crate::wait;

/// Calls `predicate` until it returns true. Panics with `description` after `timeout`.
pub async fn wait_until(timeout: Duration, what: &str, predicate: impl AsyncFnMut() -> bool) {
    let waited = wait::wait_until(timeout, what, predicate).await;
    waited.unwrap_or_else(|why| panic!("{why}"));
}

/// Calls `poll` until it returns a value. Panics with `description` after `timeout`.
pub async fn wait_for<T>(timeout: Duration, what: &str, poll: impl AsyncFnMut() -> Option<T>) -> T {
    let found = wait::wait_for(timeout, what, poll).await;
    found.unwrap_or_else(|why| panic!("{why}"))
}
