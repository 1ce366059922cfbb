//! The file lock (`flock`) that allows only one executor per host.
//!
//! Child processes that perform an action share the lock. A restarted daemon therefore cannot begin
//! an action while one from its predecessor is still running (I7).

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_fail_point::fail_point;
use serde::{Deserialize, Serialize};

use super::files::{self, at};
use super::process::proc;
use super::{json_file, session};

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
struct Acting {
    leader: u32,
    start_ticks: u64,
}

impl ExecutorLock {
    /// Acquires the lock without waiting.
    pub fn take(path: &Path) -> Result<Self, Error> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(at("open the lock file", path))
            .map_err(Error::Io)?;
        match file.try_lock() {
            Ok(()) => Ok(Self {
                file,
                path: path.to_owned(),
            }),
            Err(TryLockError::WouldBlock) => Err(Error::Held {
                path: path.to_owned(),
            }),
            Err(TryLockError::Error(error)) => Err(Error::Io(at("lock", path)(error))),
        }
    }

    /// Waits up to `timeout` for the lock. If it is still held, kills the recorded child's process
    /// group and waits as long again.
    pub async fn take_or_end(path: &Path, patience: Duration) -> Result<Self, Error> {
        match Self::take_within(path, patience).await {
            Err(Error::Held { .. }) => {
                let lock = path.to_owned();
                let ended = files::off_runtime(move || end_acting(&lock));
                ended.await.map_err(Error::Io)?;
                Self::take_within(path, patience).await
            }
            outcome => outcome,
        }
    }

    async fn take_within(path: &Path, patience: Duration) -> Result<Self, Error> {
        const LAP: Duration = Duration::from_millis(20);
        let end = tokio::time::Instant::now() + patience;
        loop {
            match Self::take(path) {
                // Poll, because waiting on a `flock` would block a thread.
                Err(Error::Held { .. }) if tokio::time::Instant::now() < end => {
                    tokio::time::sleep(LAP).await;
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
    pub async fn note_acting(&self, leader: Option<u32>) -> Result<(), files::Error> {
        let note = note_path(&self.path);
        files::off_runtime(move || note_at(&note, leader)).await
    }
}

fn note_at(note: &Path, leader: Option<u32>) -> Result<(), files::Error> {
    let acting = leader.and_then(|leader| {
        let start_ticks = proc::start_ticks(leader)?;
        Some(Acting {
            leader,
            start_ticks,
        })
    });
    match acting {
        Some(acting) => {
            fail_point("lock.acting.before");
            json_file::write(note, &acting)?;
            fail_point("lock.acting.after");
            Ok(())
        }
        None => files::remove_durably(note),
    }
}

fn note_path(lock: &Path) -> PathBuf {
    files::beside(lock, "", ".acting")
}

/// Kills the process group that a previous executor recorded, unless its leader has exited or the
/// PID was reused.
fn end_acting(lock: &Path) -> Result<(), files::Error> {
    let note = note_path(lock);
    let Some(acting) = json_file::read::<Acting>(&note)? else {
        return Ok(());
    };
    if proc::start_ticks(acting.leader) == Some(acting.start_ticks) {
        session::end_group(acting.leader)
            .map_err(at("kill the process group recorded in", &note))?;
    }
    files::remove_durably(&note)
}

#[cfg(test)]
mod tests {
    use tokio::process::{Child, Command};

    use super::*;
    use crate::session::ResourceLimits;

    const LONG: Duration = Duration::from_secs(20);

    async fn acting_child(lock: &ExecutorLock) -> Child {
        let mut command = Command::new("/bin/sleep");
        command.arg("600").stdin(lock.for_child().unwrap());
        session::own_session(&mut command, ResourceLimits::default(), None);
        session::spawn(&mut command).await.unwrap()
    }

    #[tokio::test]
    async fn a_second_executor_is_refused_until_the_first_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("executor.lock");
        let first = ExecutorLock::take(&path).unwrap();
        assert!(matches!(ExecutorLock::take(&path), Err(Error::Held { .. })));
        drop(first);
        ExecutorLock::take_or_end(&path, LONG).await.unwrap();
    }

    #[tokio::test]
    async fn a_child_that_acts_holds_the_lock_beyond_its_parents_and_can_be_ended() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("executor.lock");
        let first = ExecutorLock::take(&path).unwrap();
        let mut child = acting_child(&first).await;
        first.note_acting(child.id()).await.unwrap();
        drop(first);
        assert!(matches!(ExecutorLock::take(&path), Err(Error::Held { .. })));
        ExecutorLock::take_or_end(&path, Duration::from_secs(1))
            .await
            .unwrap();
        assert!(!child.wait().await.unwrap().success());
        assert!(!note_path(&path).exists());
    }

    #[tokio::test]
    async fn a_note_about_another_life_of_a_pid_ends_nobody() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("executor.lock");
        let first = ExecutorLock::take(&path).unwrap();
        let mut child = acting_child(&first).await;
        let leader = child.id().unwrap();
        let stale = Acting {
            leader,
            start_ticks: proc::start_ticks(leader).unwrap() + 1,
        };
        let bytes = serde_json::to_vec(&stale).unwrap();
        files::write_durably(&note_path(&path), &bytes, 0o600).unwrap();
        end_acting(&path).unwrap();
        assert!(
            child.try_wait().unwrap().is_none(),
            "an unrelated process must not be killed"
        );
        child.kill().await.unwrap();
    }
}
