//! Makes a paused clock usable in tests whose client and server share a runtime and real sockets.

use std::time::Duration;

const STEP: Duration = Duration::from_millis(5);

/// Advances the clock of a `start_paused` test in small steps, and no faster than real time.
///
/// The clock moves one step at most while the test's thread waits for the CPU, so such a stall
/// cannot make a timeout fire. Without pacing, it would jump to the next timeout whenever a task waits
/// for a socket, and stand still for as long as a blocking task, such as a download's writer, runs.
pub fn pace_clock() {
    tokio::spawn(async {
        loop {
            // Tokio does not advance the clock automatically while a blocking task runs.
            let _ = tokio::task::spawn_blocking(|| std::thread::park_timeout(STEP)).await;
            tokio::time::advance(STEP).await;
        }
    });
}
