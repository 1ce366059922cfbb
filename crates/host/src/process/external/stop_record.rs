//! Records which process was asked to stop. The record survives a daemon restart and prevents a
//! second signal, which could interrupt the database while it saves its data.
//!
//! The record precedes the request, and is confirmed after it. A daemon that dies in between may never
//! have sent the request, so its successor must not simply wait for the exit.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::process::{Error, ProcessIdentity};
use crate::storage::{files, json_file};
use crate::system::boot_clock;

pub(super) struct StopRecord(PathBuf);

#[derive(Serialize, Deserialize)]
struct Request {
    #[serde(flatten)]
    process: ProcessIdentity,
    /// When the stop times out, on the boot-time clock.
    #[serde(default)]
    deadline_ms: u64,
    #[serde(default)]
    is_unconfirmed: bool,
}

impl StopRecord {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("told-to-end.json"))
    }

    /// Returns the process that was last asked to stop.
    pub(super) async fn process(&self) -> Option<ProcessIdentity> {
        Some(self.read().await?.process)
    }

    pub(super) async fn is_unconfirmed(&self) -> bool {
        self.read().await.is_some_and(|it| it.is_unconfirmed)
    }

    /// Records a request that is about to be sent. It counts as overdue until `write` confirms it.
    pub(super) async fn write_unconfirmed(&self, process: ProcessIdentity) -> Result<(), Error> {
        let request = Request {
            process,
            deadline_ms: 0,
            is_unconfirmed: true,
        };
        self.store(request).await
    }

    /// Records a request that has been sent.
    pub(super) async fn write(
        &self,
        process: ProcessIdentity,
        timeout: Duration,
    ) -> Result<(), Error> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let request = Request {
            process,
            deadline_ms: boot_clock::now_ms().saturating_add(timeout_ms),
            is_unconfirmed: false,
        };
        self.store(request).await
    }

    async fn store(&self, request: Request) -> Result<(), Error> {
        let path = self.0.clone();
        let written = files::run_blocking(move || json_file::write(&path, &request));
        written.await.map_err(Error::Io)
    }

    pub(super) async fn remove(&self) -> Result<(), Error> {
        let path = self.0.clone();
        let removed = files::run_blocking(move || files::remove_durably(&path));
        removed.await.map_err(Error::Io)
    }

    pub(super) async fn remove_if_overdue(&self) -> Result<(), Error> {
        match self.read().await {
            Some(request) if request.deadline_ms <= boot_clock::now_ms() => self.remove().await,
            _ => Ok(()),
        }
    }

    async fn read(&self) -> Option<Request> {
        let path = self.0.clone();
        let read = files::run_blocking(move || json_file::read(&path));
        read.await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn record_is_compatible_with_a_bare_identity() {
        let directory = tempfile::tempdir().unwrap();
        let record = StopRecord::new(directory.path());
        let process = ProcessIdentity::from_pid(std::process::id()).unwrap();
        json_file::write(&record.0, &process).unwrap();
        assert_eq!(record.process().await, Some(process));
        record.write(process, Duration::MAX).await.unwrap();
        let bare = json_file::read::<ProcessIdentity>(&record.0).unwrap();
        assert_eq!(bare, Some(process));
    }
}
