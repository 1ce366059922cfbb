//! Opens, rotates and reads the database's log files. The database writes directly to a file,
//! because a pipe would break if its reader exited.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::{files, guarded};
use rustix::fs::OFlags;

const DEV_NULL: &str = "/dev/null";
/// The most bytes that `tail` reads. That is about a thousand typical lines, and fits in one message
/// between daemons.
const TAIL_MAX: u64 = 256 * 1024;

/// Opens a log in append mode, so that writes go to the end even after the file is truncated.
///
/// Falls back to `/dev/null`, because running without a log is better than leaving the database
/// down.
pub fn open(path: &Path) -> Result<File, Error> {
    // If the directory cannot be created, the open below fails too, and reports the error.
    let _ = path.parent().map(files::create_public_dirs);
    let log = guarded::append(path);
    log.or_else(|error| {
        tracing::error!(%error, path = %path.display(), "failed to open the log file; output is discarded until the next start");
        OpenOptions::new().write(true).open(DEV_NULL)
    })
    .map_err(io_context("open", DEV_NULL.as_ref()))
}

/// Rotates the log if it exceeds `size_max` bytes, and returns whether it did. `files_kept` includes the
/// current log.
///
/// Older logs are renumbered, and the current one is copied to `.1` and truncated, so the database
/// keeps its file descriptor. A line or two written between the copy and the truncation can be
/// lost.
pub fn rotate(path: &Path, size_max: u64, files_kept: u32) -> Result<bool, Error> {
    let Ok(metadata) = fs::metadata(path) else {
        return Ok(false);
    };
    if metadata.len() <= size_max {
        return Ok(false);
    }
    let log = guarded::open_to_modify(path, OFlags::RDWR).map_err(io_context("open", path))?;
    let rotated_files_max = files_kept.saturating_sub(1);
    for number in (1..rotated_files_max).rev() {
        let from = numbered(path, number);
        if from.exists() {
            let to = numbered(path, number + 1);
            files::rename(&from, &to)?;
        }
    }
    let copied = if rotated_files_max > 0 {
        let first = numbered(path, 1);
        copy(&log, &first).map_err(io_context("copy the log to", &first))
    } else {
        Ok(0)
    };
    // Truncate even if there was no space for the copy, because a full disk would stop the database. The
    // copy's error is returned afterwards.
    log.set_len(0)
        .map_err(io_context("truncate the log", path))?;
    copied.map(|_| true)
}

/// Copies `log` to the new file `to`, with the same read and write permissions. The copy may have another
/// owner than the log, such as root, so it gets no execute or set-ID bits.
fn copy(mut log: &File, to: &Path) -> io::Result<u64> {
    let (metadata, mut file) = (log.metadata()?, files::create_exclusive(to, 0o600)?);
    file.set_permissions(fs::Permissions::from_mode(
        metadata.permissions().mode() & 0o666,
    ))?;
    io::copy(&mut log, &mut file)
}

/// Returns up to `max_lines` lines from the end of the log. Blocking.
///
/// Symbolic links are not followed. The database's user can write to this directory, and could
/// otherwise expose a file that only the daemon may read.
pub fn tail(path: &Path, max_lines: usize) -> io::Result<Vec<String>> {
    if path.is_symlink() {
        return Err(rustix::io::Errno::LOOP.into());
    }
    let mut file = guarded::open(path)?;
    let start_offset = file.metadata()?.len().saturating_sub(TAIL_MAX);
    file.seek(SeekFrom::Start(start_offset))?;
    let mut bytes = Vec::new();
    file.take(TAIL_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    // Skip the first line if the read started in the middle of it.
    let lines: Vec<&str> = text.lines().skip(usize::from(start_offset > 0)).collect();
    let last = lines.iter().skip(lines.len().saturating_sub(max_lines));
    Ok(last.map(|line| (*line).to_owned()).collect())
}

/// Returns the file to which the database process `pid` currently writes its log. That is `path`, unless
/// logrotate has renamed the file: the database cannot reopen its standard output, so it keeps writing to
/// the renamed file. Fails if that file was deleted. Blocking.
pub(crate) fn current_path(path: &Path, pid: u32) -> io::Result<PathBuf> {
    let Some(open) = open_log_of(path, pid) else {
        return Ok(path.to_owned());
    };
    if open.to_string_lossy().ends_with(" (deleted)") {
        return Err(io::Error::other(
            "the database writes to a log file that was deleted; use `copytruncate` in its \
             logrotate rule, and run `aegis-updates restart` to reopen the log",
        ));
    }
    Ok(open)
}

/// Returns the standard output of `pid`, if it is beside `path` and its name starts with the log's name. Any
/// other file is ignored, because the database could point its output at it to make the daemon read it.
fn open_log_of(path: &Path, pid: u32) -> Option<PathBuf> {
    let open = fs::read_link(format!("/proc/{pid}/fd/1")).ok()?;
    let is_beside = open.parent()? == path.parent()?.canonicalize().ok()?;
    let log_name = path.file_name()?.to_str()?;
    let is_log = open.file_name()?.to_str()?.starts_with(log_name);
    (is_beside && is_log).then_some(open)
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    files::sibling_path(path, "", &format!(".{number}"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn tail_returns_whole_lines_and_rejects_symlinks() {
        let directory = tempfile::tempdir().unwrap();
        let (path, link) = (directory.path().join("log"), directory.path().join("link"));
        let long = "x".repeat(TAIL_MAX as usize);
        fs::write(&path, format!("{long}\none\ntwo\nthree\n")).unwrap();
        assert_eq!(tail(&path, 2).unwrap(), ["two", "three"]);
        assert_eq!(tail(&path, 9).unwrap(), ["one", "two", "three"]);
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(tail(&link, 2).is_err());
    }

    #[test]
    fn new_log_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let log = open(&directory.path().join("database.log")).unwrap();
        assert_eq!(log.metadata().unwrap().permissions().mode() & 0o077, 0);
    }

    #[test]
    fn rotation_truncates_in_place_and_drops_the_oldest() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("database.log");
        let mut writer = open(&path).unwrap();
        for round in 0..6 {
            writeln!(writer, "round {round}").unwrap();
            assert!(
                !rotate(&path, 100, 5).unwrap(),
                "a small log is not rotated"
            );
            assert!(rotate(&path, 4, 5).unwrap());
        }
        writeln!(writer, "now").unwrap();
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        assert_eq!(
            read(&path),
            "now\n",
            "truncation must not leave a hole of zero bytes"
        );
        for (number, round) in [(1, 5), (2, 4), (3, 3), (4, 2)] {
            assert_eq!(read(&numbered(&path, number)), format!("round {round}\n"));
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 5);
    }

    #[tokio::test]
    async fn renamed_log_is_followed_and_deleted_log_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().canonicalize().unwrap().join("log");
        let child = tokio::process::Command::new("sleep")
            .arg("60")
            .stdout(open(&path).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let current = || current_path(&path, child.id().unwrap());
        let (unrelated, rotated) = (path.with_file_name("other"), numbered(&path, 1));
        fs::rename(&path, &unrelated).unwrap();
        fs::write(&path, "").unwrap();
        assert_eq!(current().unwrap(), path);
        fs::rename(&unrelated, &rotated).unwrap();
        assert_eq!(current().unwrap(), rotated);
        fs::remove_file(&rotated).unwrap();
        assert!(current().unwrap_err().to_string().contains("copytruncate"));
    }
}
