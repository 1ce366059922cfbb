//! Starts the listener, and waits for it to reach a state.

use std::time::Duration;

use aegis_updates_model::data::error::DataError;
use tokio::time::{Instant, sleep};

use super::site::Site;
use crate::helper::Job;
use crate::helper::listener::{Control, ListenerSettings};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// Covers the listener's start and its wait for the requests in flight.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(25);

/// Starts the listener if necessary, and waits until `is_done` returns true.
pub(super) async fn await_listener(
    site: &Site,
    settings: &ListenerSettings,
    timeout: Duration,
    is_done: impl Fn(&Control) -> bool,
) -> Result<(), DataError> {
    let (control, deadline) = (site.control(), Instant::now() + timeout);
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
