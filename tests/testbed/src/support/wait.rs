//! Wrappers around the testbed's polling functions that panic on a timeout.

use std::time::Duration;

use crate::wait;

/// Calls `predicate` until it returns true. Panics with `description` after `timeout`.
pub async fn wait_until(
    timeout: Duration,
    description: &str,
    predicate: impl AsyncFnMut() -> bool,
) {
    let result = wait::wait_until(timeout, description, predicate).await;
    result.unwrap_or_else(|error| panic!("{error}"));
}

/// Calls `poll` until it returns a value. Panics with `description` after `timeout`.
pub async fn wait_for<T>(
    timeout: Duration,
    description: &str,
    poll: impl AsyncFnMut() -> Option<T>,
) -> T {
    let result = wait::wait_for(timeout, description, poll).await;
    result.unwrap_or_else(|error| panic!("{error}"))
}
