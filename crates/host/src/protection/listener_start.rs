//! Starts the listener, and waits for it to reach a state.
//!
//! The *listener* is a separate process that makes clients wait during a restart, and stores the
//! writes that peers replicate while the database is down. It shows its state in files, which the
//! daemon polls through `Control`.

use std::time::Duration;

use aegis_updates_model::data::error::DataError;
use tokio::time::{Instant, sleep};

use super::site::Site;
use crate::helper::Job;
use crate::helper::listener::{Control, ListenerSettings};

/// How often the daemon polls the listener's state. The interval is short, because clients are often shut
/// out until the daemon sees the change.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// How long the daemon waits for the listener to start. Before a restart, this includes the time in which
/// the listener lets the clients' running requests finish.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(25);

/// Waits until `is_done` returns true for the listener's state. If no listener is running, this starts one
/// with `settings`, at most once in each call. The listener changes firewall rules, so it runs as a job of
/// the privileged root helper. `site` gives access to that helper and to the listener's files.
///
/// Fails if the listener reports an error, or after `timeout`.
pub(super) async fn await_listener(
    site: &Site,
    settings: &ListenerSettings,
    timeout: Duration,
    is_done: impl Fn(&Control) -> bool,
) -> Result<(), DataError> {
    let control = site.control();
    let deadline = Instant::now() + timeout;
    let mut is_started = false;
    while !is_done(&control) {
        if !is_started && !control.is_running() {
            // Discard the error of an earlier listener.
            control.take_error();
            site.helper.spawn(Job::Listen(settings.clone())).await?;
            is_started = true;
        }
        if let Some(error) = control.take_error() {
            return Err(DataError::failed(error));
        }
        if Instant::now() >= deadline {
            return Err(DataError::failed(format!(
                "timed out waiting for the write listener, which has {} statements left",
                control.pending_count()
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
