//! Polls for a condition until a timeout, and returns an error that describes the condition.

use std::time::Duration;

use tokio::time::Instant;

use super::error::Error;

/// Short enough not to slow tests down, and long enough not to starve the awaited work.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Calls `poll` until it returns a value. `description` completes the error message "timed out
/// waiting until ...".
pub async fn wait_for<T>(
    timeout: Duration,
    description: &str,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T, Error> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(value) = poll().await {
            return Ok(value);
        }
        if Instant::now() >= deadline {
            return Err(Error(format!(
                "timed out after {timeout:?} waiting until {description}"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Calls `predicate` until it returns true.
pub async fn wait_until(
    timeout: Duration,
    description: &str,
    mut predicate: impl AsyncFnMut() -> bool,
) -> Result<(), Error> {
    wait_for(timeout, description, async || {
        predicate().await.then_some(())
    })
    .await
}
