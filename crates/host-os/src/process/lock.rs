//! The file lock (`flock`) that allows only one executor per host. The executor is the part of the
//! daemon that performs update actions, such as installing a binary.
//!
//! Child processes that perform an action share the lock. A restarted daemon therefore cannot begin
//! an action while one from its predecessor is still running (I7 in
//! `docs/internals/invariants.md`).

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_fail_point::fail_point;
use serde::{Deserialize, Serialize};

use crate::process::proc;
use crate::storage::files::{self, io_context};
use crate::storage::json_file;
use crate::system::session;

/// An acquired lock. It is released when this value is dropped and no child shares it.
#[derive(Debug)]
pub struct ExecutorLock {
    file: File,
    path: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(files::Error),
    #[error(
        "{} is locked: another daemon, or a process that it started, is still running on this host",
        .path.display()
    )]
    Held { path: PathBuf },
}

/// The child that shares the lock. It is recorded beside the lock file, so that the next daemon can
/// kill its process group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ChildRecord {
    /// The child's PID, which is also the ID of its process group.
    leader: u32,
    /// The child's start time, which reveals a reused PID.
    start_ticks: u64,
}

impl ExecutorLock {
    /// Acquires the lock without waiting.
    pub fn try_acquire(path: &Path) -> Result<Self, Error> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(io_context("open the lock file", path))
            .map_err(Error::Io)?;
        match file.try_lock() {
            Ok(()) => Ok(Self {
                file,
                path: path.to_owned(),
            }),
            Err(TryLockError::WouldBlock) => Err(Error::Held {
                path: path.to_owned(),
            }),
            Err(TryLockError::Error(error)) => Err(Error::Io(io_context("lock", path)(error))),
        }
    }

    /// Waits up to `timeout` for the lock. If it is still held, kills the recorded child's process
    /// group and waits as long again.
    pub async fn acquire_or_kill(path: &Path, timeout: Duration) -> Result<Self, Error> {
        match Self::acquire_within(path, timeout).await {
            Err(Error::Held { .. }) => {
                let lock = path.to_owned();
                let killed = files::run_blocking(move || kill_recorded_child(&lock));
                killed.await.map_err(Error::Io)?;
                Self::acquire_within(path, timeout).await
            }
            outcome => outcome,
        }
    }

    async fn acquire_within(path: &Path, timeout: Duration) -> Result<Self, Error> {
        const POLL_INTERVAL: Duration = Duration::from_millis(20);
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            match Self::try_acquire(path) {
                // Poll, because waiting on a `flock` would block a thread.
                Err(Error::Held { .. }) if tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns the lock file for use as a child's standard input, which reads as empty. The lock is
    /// then held until both processes have closed it.
    pub fn for_child(&self) -> io::Result<Stdio> {
        self.file.try_clone().map(Stdio::from)
    }

    /// Records the process group of a child that shares the lock. Call it as soon as the child is
    /// spawned, and with `None` once it has exited.
    pub async fn record_child(&self, leader: Option<u32>) -> Result<(), files::Error> {
        let record_file = record_path(&self.path);
        files::run_blocking(move || write_record(&record_file, leader)).await
    }
}

fn write_record(record_file: &Path, leader: Option<u32>) -> Result<(), files::Error> {
    let child_record = leader.and_then(|leader| {
        let start_ticks = proc::start_ticks(leader)?;
        Some(ChildRecord {
            leader,
            start_ticks,
        })
    });
    match child_record {
        Some(child_record) => {
            fail_point("lock.acting.before");
            json_file::write(record_file, &child_record)?;
            fail_point("lock.acting.after");
            Ok(())
        }
        None => files::remove_durably(record_file),
    }
}

/// Returns the path of the file that holds the `ChildRecord`.
fn record_path(lock: &Path) -> PathBuf {
    files::sibling_path(lock, "", ".acting")
}

/// Kills the process group that a previous executor recorded, unless its leader has exited or the
/// PID was reused.
fn kill_recorded_child(lock: &Path) -> Result<(), files::Error> {
    let record_file = record_path(lock);
    let Some(child_record) = json_file::read::<ChildRecord>(&record_file)? else {
        return Ok(());
    };
    if proc::start_ticks(child_record.leader) == Some(child_record.start_ticks) {
        session::kill_group(child_record.leader).map_err(io_context(
            "kill the process group recorded in",
            &record_file,
        ))?;
    }
    files::remove_durably(&record_file)
}

#[cfg(test)]
mod tests {
    use tokio::process::{Child, Command};

    use super::*;
    use crate::system::session::ResourceLimits;

    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    async fn spawn_locking_child(lock: &ExecutorLock) -> Child {
        let mut command = Command::new("/bin/sleep");
        command.arg("600").stdin(lock.for_child().unwrap());
        session::set_new_session(&mut command, ResourceLimits::default(), None);
        session::spawn(&mut command).await.unwrap()
    }

    #[tokio::test]
    async fn lock_is_exclusive_until_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("executor.lock");
        let first = ExecutorLock::try_acquire(&path).unwrap();
        assert!(matches!(
            ExecutorLock::try_acquire(&path),
            Err(Error::Held { .. })
        ));
        drop(first);
        ExecutorLock::acquire_or_kill(&path, TEST_TIMEOUT)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn orphaned_child_holds_the_lock_until_killed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("executor.lock");
        let first = ExecutorLock::try_acquire(&path).unwrap();
        let mut child = spawn_locking_child(&first).await;
        first.record_child(child.id()).await.unwrap();
        drop(first);
        assert!(matches!(
            ExecutorLock::try_acquire(&path),
            Err(Error::Held { .. })
        ));
        ExecutorLock::acquire_or_kill(&path, Duration::from_secs(5))
            .await
            .unwrap();
        assert!(!child.wait().await.unwrap().success());
        assert!(!record_path(&path).exists());
    }

    #[tokio::test]
    async fn stale_record_does_not_kill_a_reused_pid() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("executor.lock");
        let first = ExecutorLock::try_acquire(&path).unwrap();
        let mut child = spawn_locking_child(&first).await;
        let leader = child.id().unwrap();
        let stale = ChildRecord {
            leader,
            start_ticks: proc::start_ticks(leader).unwrap() + 1,
        };
        let bytes = serde_json::to_vec(&stale).unwrap();
        files::write_durably(&record_path(&path), &bytes, 0o600).unwrap();
        kill_recorded_child(&path).unwrap();
        assert!(
            child.try_wait().unwrap().is_none(),
            "an unrelated process must not be killed"
        );
        child.kill().await.unwrap();
    }
}
