//! Copies a member's directory and restores it later, like a nightly backup of the host. The chaos
//! tests use this to start a member on outdated data.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::helpers::WAIT_TIMEOUT;
use super::platform::{self, Copied};

pub struct Backup {
    files: TempDir,
    /// The part of the Raft store that is outside the directory. Only the replay suite, which keeps
    /// its stores in memory, has one.
    store: Copied,
}

impl Backup {
    pub fn create(dir: &Path) -> Self {
        let files = platform::empty_dir();
        copy(dir, files.path());
        let store = platform::copy(dir);
        Self { files, store }
    }

    /// Replaces the contents of `dir` with the backup.
    pub fn restore(self, dir: &Path) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                fs::remove_dir_all(path).unwrap()
            } else {
                fs::remove_file(path).unwrap()
            }
        }
        copy(self.files.path(), dir);
        platform::put_back(self.store);
    }
}

/// Waits until RocksDB has released its lock file. A kill stops the member's tasks but not the
/// store's threads, which may still write and delete files.
pub async fn wait_until_store_closed(dir: &Path) {
    let (lock, deadline) = (dir.join("raft/db/LOCK"), Instant::now() + WAIT_TIMEOUT);
    let is_lock =
        |descriptor: fs::DirEntry| fs::read_link(descriptor.path()).is_ok_and(|file| file == lock);
    while fs::read_dir("/proc/self/fd")
        .unwrap()
        .flatten()
        .any(is_lock)
    {
        assert!(Instant::now() < deadline, "{} stays open", lock.display());
        sleep(Duration::from_millis(20)).await;
    }
}

/// Copies a directory recursively.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to)
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}
