//! Copies files and directories with all that they have. The disk stays usable meanwhile: this daemon's own store is on one
//! too, and a daemon that ends itself over it would begin the copy anew with its next life, the database being down.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use super::Trouble;
use crate::binary::install::copy;
use crate::files::{Error, at, off_runtime};
use crate::lock::ExecutorLock;
use crate::session::ResourceLimits;
use crate::{files, session};

/// The thread that copies for a future that is gone must not go on.
struct Wanted(Arc<AtomicBool>);

impl Drop for Wanted {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

pub async fn copied(
    entries: Vec<PathBuf>,
    to: &Path,
    within: Duration,
    lock: &ExecutorLock,
) -> Result<(), Trouble> {
    let whole = async {
        let wanted = Wanted(Arc::new(AtomicBool::new(true)));
        let (is_wanted, target) = (wanted.0.clone(), to.to_owned());
        let filled = off_runtime(move || {
            fill(&entries, &target, &is_wanted)?;
            Ok::<_, Error>(entries)
        });
        let entries = filled.await?;
        complete(&entries, to, lock).await
    };
    let ended = timeout(within, whole).await;
    lock.note_acting(None).await?;
    ended.map_err(|_| Trouble::TookTooLong(within))?
}

/// Directories, and the bytes of files.
fn fill(entries: &[PathBuf], to: &Path, is_wanted: &AtomicBool) -> Result<(), Error> {
    for from in entries {
        let to = to.join(from.file_name().unwrap_or_default());
        let kind = fs::symlink_metadata(from).map_err(at("stat", from))?;
        if kind.is_dir() {
            fs::create_dir_all(&to).map_err(at("create the directory", &to))?;
            fill(&files::entries(from)?, &to, is_wanted)?;
        } else if kind.is_file() {
            let source = File::open(from).map_err(at("open", from))?;
            let target = File::create(&to).map_err(at("create", &to))?;
            copy::fill_while(&source, &target, is_wanted).map_err(at("copy to", &to))?;
        }
    }
    Ok(())
}

/// By `cp`, which keeps owners, attributes, times and links, and leaves the bytes that lie there. It holds the lock: a
/// daemon that is started after the death of this one ends it before it does anything.
async fn complete(entries: &[PathBuf], to: &Path, lock: &ExecutorLock) -> Result<(), Trouble> {
    let failed = |error: std::io::Error| Trouble::Copy(error.to_string());
    let mut command = Command::new("cp");
    let options: [OsString; 3] = ["-a".into(), "--attributes-only".into(), "-t".into()];
    command
        .args(options)
        .arg(to)
        .arg("--")
        .args(entries)
        .env("LC_ALL", "C")
        .stdin(lock.for_child().map_err(failed)?)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    session::own_session(&mut command, ResourceLimits::default(), None);
    let child = session::spawn(&mut command).await.map_err(failed)?;
    lock.note_acting(child.id()).await?;
    let output = child.wait_with_output().await.map_err(failed)?;
    match output.status.success() {
        true => Ok(()),
        false => {
            let said = String::from_utf8_lossy(&output.stderr);
            let first = said
                .lines()
                .next()
                .unwrap_or("`cp` failed without an error message");
            Err(Trouble::Copy(first.to_owned()))
        }
    }
}
