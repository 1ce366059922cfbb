//! Runs blocking work outside Tokio's worker threads.

/// Runs `work` on Tokio's blocking thread pool and returns its result. A panic is propagated.
#[cfg(not(feature = "replay"))]
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The task is only cancelled when the runtime shuts down, which drops this future next.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Runs `work` inline, because the `replay` feature makes test runs deterministic and
/// single-threaded.
#[cfg(feature = "replay")]
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    work()
}
