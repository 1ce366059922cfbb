//! File system helpers: atomic and durable writes, errors that name the operation and the path, and
//! a way to run blocking work from async code. They resolve paths through `guarded`.

pub(crate) use crate::system::blocking::run_blocking;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt as _};
use std::path::{Path, PathBuf};

use aegis_updates_fail_point::fail_point;
use aegis_updates_model::data::error::DataError;
use rustix::fs::OFlags;

use super::{guarded, text};

/// The size limit of a text file that an operator provides. A system's CA bundle is below 1 MiB.
const TEXT_SIZE_MAX: u64 = 16 << 20;
/// The size limit of a configuration or environment file. Parsing one can take 40 times its size.
const SETTINGS_SIZE_MAX: u64 = 1 << 20;

/// An I/O error with its operation and path. The message does not include `source`.
#[derive(Debug, thiserror::Error)]
#[error("failed to {doing} {}", .path.display())]
pub struct Error {
    /// The operation, worded to follow "failed to".
    pub doing: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

impl Error {
    /// Whether the file system is out of space, inodes or quota. Retrying does not help until an
    /// operator frees some.
    pub fn is_disk_full(&self) -> bool {
        matches!(
            self.source.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        )
    }

    /// Whether the file system is read-only or permission was denied.
    pub fn is_not_writable(&self) -> bool {
        matches!(
            self.source.kind(),
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied
        )
    }

    pub fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

/// Adds the operation and path to an I/O error: `.map_err(io_context("open", path))`.
pub fn io_context(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error + use<> {
    let path = path.to_owned();
    move |source| Error {
        doing,
        path,
        source,
    }
}

/// Like `io_context`, for system calls that return an `Errno`.
pub fn errno_context(
    doing: &'static str,
    path: &Path,
) -> impl FnOnce(rustix::io::Errno) -> Error + use<> {
    let add_context = io_context(doing, path);
    move |errno| add_context(errno.into())
}

/// Atomically replaces `path`. After a crash, the file has either its old or its new contents in
/// full.
pub fn write_durably(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Error> {
    let temporary = sibling_path(path, ".", ".writing");
    let mut file = create_exclusive(&temporary, mode).map_err(io_context("create", &temporary))?;
    if let Err(error) = file.write_all(bytes) {
        // On a full disk, retries under different names would otherwise leave one file each.
        let _ = guarded::entry(&temporary).and_then(fs::remove_file);
        return Err(io_context("write", &temporary)(error));
    }
    fail_point("files.written");
    file.sync_all().map_err(io_context("sync", &temporary))?;
    fail_point("files.synced");
    rename_durably(&temporary, path)
}

/// Creates an empty file in place of whatever has that name. It never writes through an existing
/// entry, which another user may have made a link to any file.
pub fn create_exclusive(path: &Path, mode: u32) -> io::Result<File> {
    let path = &guarded::entry(path)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(mode);
    match options.open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            options.open(path)
        }
        created => created,
    }
}

pub fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    guarded::entry(from)
        .and_then(|from| fs::rename(from, guarded::entry(to)?))
        .map_err(io_context("rename to", to))
}

/// Renames a file and syncs the directory of `to`. The directory of `from` is not synced if it is a
/// different one.
pub fn rename_durably(from: &Path, to: &Path) -> Result<(), Error> {
    rename(from, to)?;
    fail_point("files.renamed");
    sync_parent(to)
}

/// Removes a file and syncs its directory. A missing file is not an error.
pub fn remove_durably(path: &Path) -> Result<(), Error> {
    match guarded::entry(path).and_then(fs::remove_file) {
        Ok(()) => {
            fail_point("files.removed");
            sync_parent(path)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io_context("remove", path)(error)),
    }
}

/// Syncs the directory that contains `path`. A rename, creation or removal is not durable until
/// then.
pub fn sync_parent(path: &Path) -> Result<(), Error> {
    let directory = parent(path);
    guarded::open_with(directory, OFlags::DIRECTORY)
        .and_then(|file| file.sync_all())
        .map_err(io_context("sync the directory", directory))
}

/// Returns the paths of a directory's entries.
pub fn entries(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let listed = fs::read_dir(directory).map_err(io_context("list", directory))?;
    let entries = listed.map(|entry| entry.map(|entry| entry.path()));
    entries
        .collect::<Result<_, _>>()
        .map_err(io_context("list", directory))
}

/// Reads a text file that an operator provides, in any encoding that `text::decode` accepts.
pub fn read_text(path: &Path) -> io::Result<String> {
    read_text_from(guarded::open_input(path)?)
}

/// Like `read_text`, for a stream such as stdin.
pub fn read_text_from(source: impl Read) -> io::Result<String> {
    Ok(text::decode(&read_limited(source, TEXT_SIZE_MAX)?)?)
}

/// Like `read_text`, with the lower size limit of a configuration or environment file.
pub fn read_settings(path: &Path) -> io::Result<String> {
    read_text_from(read_limited(guarded::open_input(path)?, SETTINGS_SIZE_MAX)?.as_slice())
}

fn read_limited(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let why = format!("the file exceeds the limit of {} MiB", limit >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Like `read_text`, for a PEM file, whose comments need not be UTF-8.
pub fn read_pem(path: &Path) -> io::Result<String> {
    read_limited(guarded::open_input(path)?, TEXT_SIZE_MAX).map(|bytes| text::decode_lossy(&bytes))
}

/// Reads a file, or returns `None` if it does not exist. Another user's file has a size limit.
pub fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    let read = |mut file: File| {
        if guarded::is_foreign(&file.metadata()?) {
            return read_limited(file, TEXT_SIZE_MAX);
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map(|_| bytes)
    };
    match guarded::open(path).and_then(read) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_context("read", path)(error)),
    }
}

/// Returns a path in the same directory as `path`, with a prefix and a suffix added to the file
/// name.
pub fn sibling_path(path: &Path, prefix: &str, suffix: &str) -> PathBuf {
    let mut name = OsString::from(prefix);
    name.push(path.file_name().unwrap_or_default());
    name.push(suffix);
    path.with_file_name(name)
}

/// Creates a directory and its missing parents with mode 0755, whatever the umask. The database
/// usually runs as another user than the daemon, and must be able to enter them.
pub fn create_public_dirs(path: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.is_dir();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    for path in missing.into_iter().rev() {
        match guarded::create_dir(path) {
            // Another daemon may be creating the same directories.
            Err(_) if path.is_dir() => {}
            created => created?.set_permissions(fs::Permissions::from_mode(0o755))?,
        }
    }
    Ok(())
}

/// Returns the directory that contains `path`, or `.` for a bare file name.
pub fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Formats a file error with its cause.
pub fn describe(error: Error) -> String {
    format!("{error}: {}", error.source)
}

impl From<Error> for DataError {
    fn from(error: Error) -> Self {
        io_failure(error)
    }
}

/// Converts a file error, so that a full disk can be told from other causes.
pub fn io_failure(error: Error) -> DataError {
    match (error.is_disk_full(), describe(error)) {
        (true, detail) => DataError::DiskFull { detail },
        (false, detail) => DataError::Failed { detail },
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn durable_write_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        write_durably(&path, b"one", 0o600).unwrap();
        write_durably(&path, b"two", 0o600).unwrap();
        assert_eq!(
            read_if_present(&path).unwrap().as_deref(),
            Some(&b"two"[..])
        );
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn durable_write_follows_no_link_at_its_temporary_name() {
        let directory = tempfile::tempdir().unwrap();
        let [path, temporary, other] =
            ["file", ".file.writing", "other"].map(|name| directory.path().join(name));
        fs::write(&other, "untouched").unwrap();
        for link in [std::os::unix::fs::symlink, fs::hard_link] {
            link(&other, &temporary).unwrap();
            write_durably(&path, b"new", 0o600).unwrap();
            assert_eq!(fs::read_to_string(&other).unwrap(), "untouched");
            assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        }
    }

    #[test]
    fn error_names_the_path_and_detects_a_full_disk() {
        let missing = Path::new("/nonexistent/file");
        let error = write_durably(missing, b"", 0o600).unwrap_err();
        assert_eq!(
            error.to_string(),
            "failed to create /nonexistent/.file.writing"
        );
        assert!(error.is_not_found());
        assert!(!error.is_disk_full());
        assert!(errno_context("write", missing)(rustix::io::Errno::NOSPC).is_disk_full());
        assert!(errno_context("write", missing)(rustix::io::Errno::DQUOT).is_disk_full());
    }

    #[tokio::test]
    async fn run_blocking_returns_the_result() {
        assert_eq!(run_blocking(|| 6 * 7).await, 42);
    }

    #[test]
    fn settings_have_a_lower_size_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, " ".repeat(SETTINGS_SIZE_MAX as usize)).unwrap();
        read_settings(file.path()).unwrap();
        fs::write(&file, " ".repeat(SETTINGS_SIZE_MAX as usize + 1)).unwrap();
        let error = read_settings(file.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        read_text(file.path()).unwrap();
    }

    #[test]
    fn byte_order_marks_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "\u{feff}a\n\u{feff}b").unwrap();
        assert_eq!(read_text(&path).unwrap(), "a\n\u{feff}b");
        assert_eq!(read_pem(&path).unwrap(), "a\nb");
    }
}
