//! Waits for the manager to start the database. `process::start_attempt` decides when to ask it to.

use tokio::time::{Instant, sleep};

use super::{ExternalManager, POLL_INTERVAL, ServiceStatus};
use crate::process::start_attempt::{Decision, StartAttempt};
use crate::process::{Error, ProcessIdentity};

impl ExternalManager {
    /// Waits for a new database process, and requests a start if the manager does not start one.
    /// The caller has to apply a timeout.
    pub(super) async fn wait_for_start(&self) -> Result<ProcessIdentity, Error> {
        let (began, mut attempt) = (Instant::now(), StartAttempt::default());
        let mut stopped_process = self.stop_record.process().await;
        loop {
            match self.find().await? {
                Some(identity) if Some(identity) != stopped_process => {
                    // After a `stop` hook, the manager has used the settings that it had.
                    if !self.has_edit()
                        || !self.restart_changed(&self.refresh_status().await?).await?
                    {
                        return Ok(identity);
                    }
                    stopped_process = Some(identity);
                }
                // The old process is still shutting down.
                Some(_) => {}
                None => {
                    let queried_at = began.elapsed();
                    let status = self.refresh_status().await?;
                    match attempt.decide(&status, queried_at, began.elapsed()) {
                        Decision::Wait => {}
                        Decision::RequestStart if self.restart_changed(&status).await? => {}
                        Decision::RequestStart => {
                            self.backend.start(status.state).await?;
                            attempt.record_request(began.elapsed());
                        }
                        Decision::GaveUp => {
                            return Err(self.start_error(status, "stopped trying to restart it"));
                        }
                        Decision::Exits => {
                            return Err(self.start_error(status, "starts it, but it exits at once"));
                        }
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Blames the release for a failed start, unless the manager never executed it.
    fn start_error(&self, status: ServiceStatus, symptom: &str) -> Error {
        let manager = self.backend.name();
        match status.setup_failure {
            Some(why) => Error::manager(
                manager,
                format!("the database was not started, because {why}"),
            ),
            None => Error::StartFailed {
                why: format!("{manager} {symptom}"),
            },
        }
    }
}
