//! Stops an application that PM2 may be restarting.
//!
//! For an automatic restart, PM2 increments the restart count, opens the log files, and only then
//! starts and lists the new process. It confirms a stop that arrives in between, and starts the
//! process anyway. With `wait_ready`, it also restarts a process that it stops before that is ready.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Pm2;
use super::stored::Listed;
use crate::error::Error;
use crate::service::backend::ServiceBackend as _;

/// How long to wait for PM2 to complete a start. It abandons one if it cannot open a log file, and
/// its list does not show that.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the stop is requested. A database that exits at once can be restarting at each request.
const ATTEMPTS: u32 = 5;

/// What the process list shows of an application's latest start.
#[derive(Debug)]
struct Start {
    /// When PM2 started the process.
    time: Value,
    restart_count: u64,
    phase: Phase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// PM2 is restarting the process without a delay, or waits for it to be ready.
    Starting,
    /// PM2 has stopped the process, or is stopping it. Another request could signal it again.
    Stopped,
    Other,
}

impl Start {
    fn of(listed: &Listed) -> Self {
        let settings = &listed.pm2_env;
        let phase = match settings["status"].as_str() {
            Some("stopped" | "launching") if listed.has_process() => Phase::Starting,
            Some("stopped" | "stopping") => Phase::Stopped,
            _ => Phase::Other,
        };
        Self {
            time: settings["pm_uptime"].clone(),
            restart_count: settings["restart_time"].as_u64().unwrap_or(0),
            phase,
        }
    }

    /// Whether PM2 has begun a restart since `earlier`, and does not list its process yet.
    fn awaits_process(&self, earlier: &Self) -> bool {
        self.restart_count > earlier.restart_count && self.time == earlier.time
    }

    /// Whether a stop that was requested after `earlier` has missed this start.
    fn has_outlasted_stop(&self, earlier: &Self) -> bool {
        self.time != earlier.time && self.phase != Phase::Stopped
    }
}

impl Pm2 {
    /// Implements `ServiceBackend::stop`.
    pub(super) async fn stop_application(&self) -> Result<(), Error> {
        for _ in 0..ATTEMPTS {
            let before = self.poll_start(|it| it.phase != Phase::Starting).await?;
            self.request("stop").await?;
            // PM2 has accepted the request. An error here would make the caller send it again.
            if !self.was_stop_missed(&before).await.unwrap_or(false) {
                return Ok(());
            }
        }
        Err(self.error(format!(
            "it restarted the database after each request to stop it; run `{}` to see why the database exits",
            self.log_command()
        )))
    }

    /// Whether PM2 has started a process despite a stop that was requested after `before`.
    async fn was_stop_missed(&self, before: &Start) -> Result<bool, Error> {
        let after = self.poll_start(|it| !it.awaits_process(before)).await?;
        Ok(after.has_outlasted_stop(before))
    }

    /// Returns the latest start once `is_settled` accepts it, or after `START_TIMEOUT`.
    async fn poll_start(&self, is_settled: impl Fn(&Start) -> bool) -> Result<Start, Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let (listed, _) = self.listed().await?;
            let start = Start::of(&listed);
            if is_settled(&start) || Instant::now() >= deadline {
                return Ok(start);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn start(status: &str, pid: Option<u32>, time: u64, restart_count: u64) -> Start {
        let pm2_env = json!({"status": status, "pm_uptime": time, "restart_time": restart_count});
        Start::of(&Listed {
            pm_id: 0,
            pid,
            pm2_env,
        })
    }

    #[test]
    fn list_after_a_stop_shows_whether_a_restart_got_ahead_of_it() {
        let before = start("online", Some(7), 100, 3);
        for (after, awaits_process, has_outlasted_stop) in [
            (start("stopped", Some(0), 100, 3), false, false),
            (start("stopping", Some(7), 100, 3), false, false),
            (start("stopped", Some(0), 100, 4), true, false),
            (start("stopped", Some(0), 200, 4), false, false),
            (start("stopping", Some(8), 200, 4), false, false),
            (start("online", Some(8), 200, 4), false, true),
            (start("online", None, 200, 4), false, true),
            (start("stopped", Some(8), 200, 4), false, true),
        ] {
            assert_eq!(after.awaits_process(&before), awaits_process, "{after:?}");
            assert_eq!(
                after.has_outlasted_stop(&before),
                has_outlasted_stop,
                "{after:?}"
            );
        }
    }
}
