//! Notices when the database exits unexpectedly, and keeps the cause for the failure reports and
//! health samples that follow.
//!
//! Each health probe passes the process that it found to `CrashTracker::observe`. If the probe found no
//! process, or another one than before, the tracker reads the cause from the process manager and the
//! database's log. An exit between `begin_restart` and `end_restart` is planned, and is no crash.

use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_host_os::{MutexExt as _, ProcessIdentity, excerpts};
use tokio::time::{Instant, timeout};

use super::Executor;

/// Reading the cause delays the probe, so one read may take at most this long.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// While the database stays down, the tracker reuses a known cause for this long before it reads it again.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// How long a cause is reported after the database is running again.
const CAUSE_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct CrashTracker(Mutex<Tracked>);

#[derive(Default)]
struct Tracked {
    /// The process that should be running.
    expected: Option<ProcessIdentity>,
    /// Set between a planned stop and the end of the following start.
    is_restarting: bool,
    /// When the cause was last read, and the result.
    cause: Option<(Instant, Option<String>)>,
}

impl CrashTracker {
    /// Marks a planned stop, so that the exit is not taken for a crash, and forgets any earlier
    /// cause.
    pub(crate) fn begin_restart(&self) {
        *self.0.locked() = Tracked {
            is_restarting: true,
            ..Tracked::default()
        };
    }

    /// Ends the planned restart, and expects the process `started` to keep running. `started` is `None`
    /// if the start failed.
    pub(crate) fn end_restart(&self, started: Option<ProcessIdentity>) {
        *self.0.locked() = Tracked {
            expected: started,
            ..Tracked::default()
        };
    }

    /// Compares `running`, the process that a probe found, with the expected process. Returns the cause
    /// of a recent unexpected exit. `describe` reads that cause, and is awaited only if a new read is
    /// needed.
    pub(crate) async fn observe(
        &self,
        describe: impl Future<Output = Option<String>>,
        running: Option<ProcessIdentity>,
    ) -> Option<String> {
        let needs_read = {
            let mut tracked = self.0.locked();
            let previous = std::mem::replace(&mut tracked.expected, running);
            let has_exited =
                running.is_none() || previous.is_some_and(|previous| Some(previous) != running);
            let is_fresh = tracked
                .cause
                .as_ref()
                .is_some_and(|(at, cause)| cause.is_some() && at.elapsed() < READ_INTERVAL);
            has_exited && !tracked.is_restarting && !is_fresh
        };
        if needs_read {
            let cause = timeout(READ_TIMEOUT, describe).await.ok().flatten();
            self.0.locked().cause = Some((Instant::now(), cause));
        }
        let (read_at, cause) = self.0.locked().cause.clone()?;
        cause.filter(|_| read_at.elapsed() < CAUSE_LIFETIME)
    }
}

impl Executor {
    /// Returns why the database is down, according to its process manager. Also saves the end of the
    /// database's log on this host, with secrets redacted, and adds a pointer to that excerpt to the
    /// result. The excerpt is saved now because, after a rollback, the previous binary's output would bury
    /// those lines.
    pub(super) async fn describe_failure(&self) -> Option<String> {
        let report = self.process.describe_failure().await;
        let log = self.redact(report.log.join("\n"));
        let mut parts = report.causes;
        parts.extend(excerpts::keep("the database", &log).map(str::to_owned));
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}
