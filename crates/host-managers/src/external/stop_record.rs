//! Records which process was asked to stop. The record survives a daemon restart and prevents a
//! second signal, which could interrupt the database while it saves its data.
//!
//! The record precedes the request, and is confirmed after it. A daemon that dies in between may never
//! have sent the request, so its successor must not simply wait for the exit.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_os::{ProcessIdentity, files, json_file, proc, run_blocking, since_boot_ms};
use serde::{Deserialize, Serialize};

use crate::error::Error;

pub(super) struct StopRecord(PathBuf);

#[derive(Serialize, Deserialize)]
pub struct Request {
    #[serde(flatten)]
    process: ProcessIdentity,
    /// When the stop times out, on the boot-time clock. A record without it is overdue.
    #[serde(default)]
    deadline_ms: u64,
    /// Set until the request is known to have been sent.
    unconfirmed: Option<StopKind>,
}

/// What follows the exit. The two kinds can reach the database as different signals, so one never
/// repeats the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum StopKind {
    StayDown,
    Restart,
}

impl StopKind {
    pub(super) const fn new(stays_down: bool) -> Self {
        if stays_down {
            Self::StayDown
        } else {
            Self::Restart
        }
    }
}

impl StopRecord {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("told-to-end.json"))
    }

    /// Returns the process that was last asked to stop.
    pub(super) async fn process(&self) -> Option<ProcessIdentity> {
        Some(self.read().await?.process)
    }

    /// Whether `process` may have been asked to stop. An unreadable record may name it, unless the file
    /// is older than the process.
    pub(super) async fn may_name(&self, process: ProcessIdentity) -> bool {
        match self.try_read().await {
            Ok(request) => request.is_some_and(|it| it.process == process),
            Err(_) => {
                let path = self.0.clone();
                run_blocking(move || predates(&path, process) != Some(true)).await
            }
        }
    }

    pub(super) async fn unconfirmed(&self) -> Option<StopKind> {
        self.read().await?.unconfirmed
    }

    /// Records a request.
    pub(super) async fn write(
        &self,
        process: ProcessIdentity,
        timeout: Duration,
        unconfirmed: Option<StopKind>,
    ) -> Result<(), Error> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let request = Request {
            process,
            deadline_ms: since_boot_ms().saturating_add(timeout_ms),
            unconfirmed,
        };
        let path = self.0.clone();
        let written = run_blocking(move || json_file::write(&path, &request));
        written.await.map_err(Error::Io)
    }

    pub(super) async fn remove(&self) -> Result<(), Error> {
        let path = self.0.clone();
        let removed = run_blocking(move || files::remove_durably(&path));
        removed.await.map_err(Error::Io)
    }

    /// An unreadable record has no deadline to wait for.
    pub(super) async fn remove_if_overdue(&self) -> Result<(), Error> {
        match self.try_read().await {
            Ok(Some(request)) if request.deadline_ms > since_boot_ms() => Ok(()),
            Ok(None) => Ok(()),
            Ok(Some(_)) | Err(_) => self.remove().await,
        }
    }

    async fn read(&self) -> Option<Request> {
        self.try_read().await.ok()?
    }

    async fn try_read(&self) -> Result<Option<Request>, files::Error> {
        let path = self.0.clone();
        run_blocking(move || json_file::read(&path)).await
    }
}

/// Whether the file was last written before `process` started. Blocking.
fn predates(path: &Path, process: ProcessIdentity) -> Option<bool> {
    let file_age = path.metadata().ok()?.modified().ok()?.elapsed().ok()?;
    let process_age_ms = since_boot_ms().checked_sub(proc::start_ms(process.pid)?)?;
    Some(file_age > Duration::from_millis(process_age_ms))
}
