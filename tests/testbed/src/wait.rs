//! Polls for a condition until a timeout, and returns an error that describes the condition.

use std::time::Duration;

use tokio::time::Instant;

use super::error::Error;

/// Short enough not to slow tests down, and long enough not to starve the awaited work.
const LAP: Duration = Duration::from_millis(10);

/// Calls `poll` until it returns a value. `what` completes the error message "timed out waiting
/// until ...".
pub async fn wait_for<T>(
    patience: Duration,
    what: &str,
    mut question: impl AsyncFnMut() -> Option<T>,
) -> Result<T, Error> {
    let deadline = Instant::now() + patience;
    loop {
        if let Some(answer) = question().await {
            return Ok(answer);
        }
        if Instant::now() >= deadline {
            return Err(Error(format!(
                "timed out after {patience:?} waiting until {what}"
            )));
        }
        tokio::time::sleep(LAP).await;
    }
}

/// Calls `predicate` until it returns true.
pub async fn wait_until(
    patience: Duration,
    what: &str,
    mut predicate: impl AsyncFnMut() -> bool,
) -> Result<(), Error> {
    wait_for(patience, what, async || predicate().await.then_some(())).await
}
