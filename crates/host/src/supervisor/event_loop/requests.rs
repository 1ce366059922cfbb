//! Handles the daemon's requests to the supervisor. Every reply includes the current `Status`.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::{Launch, run_blocking};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::SupervisorLoop;
use super::start::Start;
use crate::supervisor::protocol::{
    ConfigComparison, DesiredState, Outcome, Reply, Request, Status,
};
use crate::supervisor::reexec;

/// The status reports whether the running database's `Launch` matches the configuration file. That
/// comparison is cached for this long, because the daemon requests the status several times a second.
const COMPARISON_CACHE_TTL: Duration = Duration::from_secs(1);

/// Replaces a stop's timeout if its deadline would overflow.
const ONE_YEAR: Duration = Duration::from_secs(365 * 86_400);

impl SupervisorLoop {
    pub(super) async fn handle(&mut self, request: Request, reply: oneshot::Sender<Reply>) {
        match request {
            Request::Status => {
                self.refresh_comparison().await;
                self.send_reply(reply, Outcome::Done);
            }
            // The daemon asks the supervisor to re-execute itself if aegis-updates was upgraded. That
            // is refused during a stop, because the new program would not know that the signal was
            // sent.
            Request::Reexec => {
                let outcome = if self.is_stopping() {
                    Outcome::StillStopping
                } else {
                    self.reexec_path = run_blocking(reexec::replaced_executable).await;
                    Outcome::Done
                };
                self.send_reply(reply, outcome);
            }
            // The supervisor signals a database only once, because a second signal could interrupt its
            // final save. The daemon sends this request if the database has ignored that signal. Allow
            // another one, unless a stop request is still waiting for the exit.
            Request::ForgetStop => {
                if self.pending_stops.is_empty()
                    && let Some(database) = &mut self.database
                {
                    database.stopping = false;
                }
                self.send_reply(reply, Outcome::Done);
            }
            Request::Stop { timeout_ms } => {
                self.set_desired(DesiredState::Down).await;
                self.reload_stop_signal().await;
                self.stop(timeout_ms, reply);
            }
            Request::Start {
                expected,
                launch_config,
                installed,
            } => {
                if let Some(installed) = installed {
                    self.digests.insert(installed);
                }
                self.set_desired(DesiredState::Up).await;
                self.expected_digest = Some(expected);
                self.backoff.reset();
                let outcome = match &self.database {
                    Some(database) if database.stopping => Outcome::StillStopping,
                    Some(_) => Outcome::Done,
                    None => self.start(Start::Requested(launch_config)).await,
                };
                self.send_reply(reply, outcome);
            }
        }
    }

    /// Compares the running process's launch settings with the configuration file, unless the
    /// cached result is still fresh.
    async fn refresh_comparison(&mut self) {
        let cached = self.config_comparison.as_ref();
        if cached.is_some_and(|(at, _)| at.elapsed() < COMPARISON_CACHE_TTL) {
            return;
        }
        let load_settings = Arc::clone(&self.load_settings);
        let identity = self.database_identity();
        let comparison_task = run_blocking(move || {
            let settings = load_settings()?;
            let running = identity.and_then(|identity| Launch::from_pid(identity.pid));
            anyhow::Ok(running.and_then(|running| running.describe_difference(&settings.launch())))
        });
        let comparison = match comparison_task.await {
            Ok(None) => ConfigComparison::Matches,
            Ok(Some(difference)) => ConfigComparison::Differs { difference },
            Err(why) => ConfigComparison::Unreadable {
                why: format!("{why:#}"),
            },
        };
        self.config_comparison = Some((Instant::now(), comparison));
    }

    /// Signals the database to stop. The reply is sent when the database exits or the timeout expires. If
    /// no database runs, this replies at once, and schedules the automatic start for `auto_start_after`
    /// from now.
    fn stop(&mut self, timeout_ms: u64, reply: oneshot::Sender<Reply>) {
        self.problem = None;
        let Some(database) = &mut self.database else {
            self.start_at = Some(Instant::now() + self.settings.auto_start_after);
            return self.send_reply(reply, Outcome::Done);
        };
        self.start_at = None;
        if let Err(error) = database.terminate(self.settings.stop_signal) {
            tracing::error!(%error, "failed to signal the database");
        }
        let timeout = Duration::from_millis(timeout_ms);
        let now = Instant::now();
        let deadline = now.checked_add(timeout).unwrap_or(now + ONE_YEAR);
        self.pending_stops.push((deadline, reply));
    }

    /// Whether the database is running, and has been sent the stop signal.
    fn is_stopping(&self) -> bool {
        self.database.as_ref().is_some_and(|it| it.stopping)
    }

    pub(super) fn send_reply(&self, reply: oneshot::Sender<Reply>, outcome: Outcome) {
        // The client may have disconnected. The request has taken effect regardless.
        let _ = reply.send(Reply {
            outcome,
            status: self.status(),
        });
    }

    fn status(&self) -> Status {
        Status {
            supervisor_pid: std::process::id(),
            desired: self.state.desired,
            database: self.database_identity(),
            stopping: self.is_stopping(),
            restarts: self.restarts,
            last_exit: self.last_exit.clone(),
            crash_loop: self.backoff.is_crash_loop(Instant::now()),
            problem: self.problem.clone(),
            started_by_supervisor: self.state.started == self.state.database,
            config_comparison: self
                .config_comparison
                .as_ref()
                .map(|(_, comparison)| comparison.clone()),
        }
    }
}
