//! Copies files and directories with their metadata, to back up the database's data directory
//! before an update.
//!
//! `copy::copy_cancellable` throttles the writes of file contents, because the Raft store may be on
//! the same disk. The daemon exits if its store stalls, and would then restart the copy from the
//! beginning while the database is down.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use super::DataCopyError;
use crate::binary::install::copy;
use crate::files::{Error, io_context, run_blocking};
use crate::lock::ExecutorLock;
use crate::session::ResourceLimits;
use crate::{files, session};

/// Holds the `keep_going` flag and clears it when dropped. This stops the copying thread if its
/// future is cancelled.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Copies `entries` into `to`, first the contents and then the metadata.
pub async fn copy_entries(
    entries: Vec<PathBuf>,
    to: &Path,
    time_limit: Duration,
    lock: &ExecutorLock,
) -> Result<(), DataCopyError> {
    let work = async {
        let guard = CancelOnDrop(Arc::new(AtomicBool::new(true)));
        let (keep_going, target) = (guard.0.clone(), to.to_owned());
        let copy_task = run_blocking(move || {
            copy_contents(&entries, &target, &keep_going)?;
            Ok::<_, Error>(entries)
        });
        let entries = copy_task.await?;
        copy_metadata(&entries, to, lock).await
    };
    let result = timeout(time_limit, work).await;
    // `cp` is no longer running, so clear its recorded process group.
    lock.record_child(None).await?;
    result.map_err(|_| DataCopyError::TimedOut(time_limit))?
}

/// Creates the directories and copies the contents of regular files.
fn copy_contents(entries: &[PathBuf], to: &Path, keep_going: &AtomicBool) -> Result<(), Error> {
    for from in entries {
        let to = to.join(from.file_name().unwrap_or_default());
        let metadata = fs::symlink_metadata(from).map_err(io_context("stat", from))?;
        if metadata.is_dir() {
            fs::create_dir_all(&to).map_err(io_context("create the directory", &to))?;
            copy_contents(&files::entries(from)?, &to, keep_going)?;
        } else if metadata.is_file() {
            let source = File::open(from).map_err(io_context("open", from))?;
            let target = File::create(&to).map_err(io_context("create", &to))?;
            copy::copy_cancellable(&source, &target, keep_going)
                .map_err(io_context("copy to", &to))?;
        }
    }
    Ok(())
}

/// Copies owners, attributes, timestamps and links with `cp`, without touching file contents.
///
/// `cp` shares the executor lock, the file lock that lets only one daemon modify this host. If this
/// daemon dies, the next one finds the lock held and kills `cp` before doing any work.
async fn copy_metadata(
    entries: &[PathBuf],
    to: &Path,
    lock: &ExecutorLock,
) -> Result<(), DataCopyError> {
    let copy_error = |error: std::io::Error| DataCopyError::Copy(error.to_string());
    let mut command = Command::new("cp");
    let options: [OsString; 3] = ["-a".into(), "--attributes-only".into(), "-t".into()];
    command
        .args(options)
        .arg(to)
        .arg("--")
        .args(entries)
        .env("LC_ALL", "C")
        // `cp` never reads its input. Passing the lock file here makes it inherit the lock.
        .stdin(lock.for_child().map_err(copy_error)?)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    session::set_new_session(&mut command, ResourceLimits::default(), None);
    let child = session::spawn(&mut command).await.map_err(copy_error)?;
    lock.record_child(child.id()).await?;
    let output = child.wait_with_output().await.map_err(copy_error)?;
    if output.status.success() {
        Ok(())
    } else {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let first_line = stderr
            .lines()
            .next()
            .unwrap_or("`cp` failed without an error message");
        Err(DataCopyError::Copy(first_line.to_owned()))
    }
}
