//! Polls each database's install path, and records the file's digest, mode and owner whenever they
//! change. `rules::atomic_install` uses the result to check that the path always holds a complete
//! binary (invariant I9).

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use super::clock::Clock;
use super::process;
use crate::trace::InstallPath;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running watcher. `finish` stops it and returns what it recorded.
#[derive(Debug)]
pub struct InstallWatcher {
    stop: Sender<()>,
    poller: thread::JoinHandle<Vec<InstallPath>>,
}

/// Inode, size, mtime (seconds and nanoseconds), mode, owner and group. A file is hashed again only
/// if these change.
type Stamp = (u64, u64, i64, i64, u32, u32, u32);

impl InstallWatcher {
    /// Starts polling. `paths` holds each database's name and install path.
    pub fn start(paths: Vec<(String, PathBuf)>, clock: Clock) -> std::io::Result<Self> {
        let (stop, stopped) = channel();
        let poller = thread::Builder::new()
            .name("install-paths".to_owned())
            .spawn(move || run(&paths, clock, &stopped))?;
        Ok(Self { stop, poller })
    }

    pub fn finish(self) -> Vec<InstallPath> {
        drop(self.stop);
        // If the thread panicked, the result is empty and `rules::atomic_install` reports the
        // missing observations.
        self.poller.join().unwrap_or_default()
    }
}

fn run(paths: &[(String, PathBuf)], clock: Clock, stopped: &Receiver<()>) -> Vec<InstallPath> {
    let mut changes = Vec::new();
    // The outer `None` means not polled yet, and the inner one means that the file is missing.
    let mut stamps: Vec<Option<Option<Stamp>>> = vec![None; paths.len()];
    loop {
        for ((database, path), last) in paths.iter().zip(&mut stamps) {
            // The lock can be taken or released during the inspection, so check before and after.
            let lock_file = path.with_added_extension("locked-by-aegis-updates");
            let had_lock_file = lock_file.exists();
            let (stamp, file) = inspect(path);
            let has_lock_file = had_lock_file || lock_file.exists();
            if *last == Some(stamp) {
                continue;
            }
            *last = Some(stamp);
            let at_ms = clock.now_ms();
            let (.., mode, owner, group) = stamp.unwrap_or_default();
            changes.push(InstallPath {
                at_ms,
                database: database.clone(),
                sha256: file.and_then(|file| process::digest(file).ok()),
                mode,
                owner,
                group,
                has_lock_file,
            });
        }
        if stopped.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return changes;
        }
    }
}

/// Opens the file and reads the metadata from the handle, so that the stamp and the contents belong
/// to the same file.
fn inspect(path: &Path) -> (Option<Stamp>, Option<File>) {
    let Ok(file) = File::open(path) else {
        return (None, None);
    };
    let Ok(metadata) = file.metadata() else {
        return (None, None);
    };
    let stamp = (
        metadata.ino(),
        metadata.len(),
        metadata.mtime(),
        metadata.mtime_nsec(),
        metadata.mode(),
        metadata.uid(),
        metadata.gid(),
    );
    (Some(stamp), Some(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_replaced_and_removed_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("database");
        std::fs::write(&path, "old").unwrap();
        let (_, first) = inspect(&path);
        let replacement = dir.path().join("aside");
        std::fs::write(&replacement, "new").unwrap();
        let (before, _) = inspect(&path);
        std::fs::rename(&replacement, &path).unwrap();
        let (after, second) = inspect(&path);
        assert_ne!(before, after);
        assert_ne!(
            process::digest(first.unwrap()).unwrap(),
            process::digest(second.unwrap()).unwrap()
        );
        std::fs::remove_file(&path).unwrap();
        assert!(inspect(&path).0.is_none());
    }
}
