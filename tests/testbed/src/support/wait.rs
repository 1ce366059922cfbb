//! Waiting for something to become true, as the testbed does; here it panics when the time is over.

use std::time::Duration;

use crate::wait;

/// Asks `predicate` again and again until it is true; panics with `what` after `patience`.
pub async fn wait_until(patience: Duration, what: &str, predicate: impl AsyncFnMut() -> bool) {
    let waited = wait::wait_until(patience, what, predicate).await;
    waited.unwrap_or_else(|why| panic!("{why}"));
}

/// Asks `question` again and again until it has an answer; panics with `what` after `patience`.
pub async fn wait_for<T>(
    patience: Duration,
    what: &str,
    question: impl AsyncFnMut() -> Option<T>,
) -> T {
    let found = wait::wait_for(patience, what, question).await;
    found.unwrap_or_else(|why| panic!("{why}"))
}
