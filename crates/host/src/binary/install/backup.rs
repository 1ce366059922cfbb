//! Saves the running binary under its SHA-256 digest, so that a rollback does not depend on the
//! origin or need space for a download.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_fail_point::fail_point;

use super::copy;
use crate::binary::{Digests, Error, verify};
use crate::files;
use crate::files::at;
use crate::process::proc;

/// Selects the binary that `backup_current_binary` saves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Running {
    /// The executable of the process with this PID, even if the file at its path has since been
    /// replaced.
    Process(u32),
    /// The file at this path. Use it if the database is not running.
    Path(PathBuf),
}

/// A saved copy of a binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The copy's location, `<directory>/<SHA-256>`.
    pub path: PathBuf,
    /// The binary's SHA-256 digest.
    pub digest: Digest,
    /// The binary's size in bytes.
    pub size: u64,
    /// `false` if an intact copy already existed and was only verified again.
    pub copied: bool,
}

/// Saves a copy of the `running` binary as `<directory>/<SHA-256>`.
///
/// The copy is synced and read back before it gets that name. An intact existing copy is reused,
/// and a corrupt one is replaced. `directory` must exist.
///
/// # Errors
///
/// Returns an error if the binary cannot be read (for example, because the process has exited), if
/// the copy cannot be written, or if the copy's digest differs from the original's.
pub async fn backup_current_binary(running: Running, directory: &Path) -> Result<Backup, Error> {
    let directory = directory.to_owned();
    files::off_runtime(move || backup(&running, &directory)).await
}

/// Whether `directory` has an intact copy of this binary. If so, also syncs the directory, because
/// the process that renamed the copy may have crashed before it did.
pub async fn kept_durably(
    directory: &Path,
    digest: &Digest,
    known: &Arc<Digests>,
) -> Result<bool, Error> {
    let (path, digest, known) = (directory.join(digest.to_string()), *digest, known.clone());
    files::off_runtime(move || is_kept(&path, &digest, &known)).await
}

/// Uses the digest cache to avoid hashing the file again, because the node may be drained while
/// this runs.
fn is_kept(path: &Path, digest: &Digest, known: &Digests) -> Result<bool, Error> {
    let is_whole = path.exists() && known.of_path(path).is_ok_and(|found| found == *digest);
    if is_whole {
        files::sync_parent(path).map_err(Error::Applying)?;
    }
    Ok(is_whole)
}

fn backup(running: &Running, directory: &Path) -> Result<Backup, Error> {
    let (source, name) = match running {
        Running::Process(pid) => (
            proc::open_executable(*pid),
            PathBuf::from(format!("/proc/{pid}/exe")),
        ),
        Running::Path(path) => (File::open(path), path.clone()),
    };
    let applying = |doing, path: &Path| {
        let failed = at(doing, path);
        move |error| Error::Applying(failed(error))
    };
    let source = source.map_err(applying("open", &name))?;
    let digest = verify::digest_of(&source).map_err(applying("read", &name))?;
    let size = source.metadata().map_err(applying("stat", &name))?.len();
    let path = directory.join(digest.to_string());
    let kept = |copied| Backup {
        path: path.clone(),
        digest,
        size,
        copied,
    };
    if is_kept(&path, &digest, &Digests::default())? {
        return Ok(kept(false));
    }
    // The rename below replaces any corrupt file at `path`.
    let aside = files::beside(&path, ".", ".part");
    let copy = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o700)
        .open(&aside)
        .map_err(applying("create", &aside))?;
    fail_point("backup.created");
    copy::fill(&source, &copy).map_err(applying("copy to", &aside))?;
    fail_point("backup.copied");
    copy.sync_all().map_err(applying("sync", &aside))?;
    let found = verify::digest_of(&copy).map_err(applying("read back", &aside))?;
    if found != digest {
        return Err(Error::mismatch(&aside, &digest, found));
    }
    fail_point("backup.synced");
    files::rename_durably(&aside, &path).map_err(Error::Applying)?;
    fail_point("backup.kept");
    Ok(kept(true))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn the_running_file_is_kept_not_the_one_at_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let installed = directory.path().join("database");
        // Copy in a child process. If this process had the file open for writing, executing it
        // could fail with `ETXTBSY`.
        let copied = std::process::Command::new("cp")
            .arg("/bin/sleep")
            .arg(&installed)
            .status();
        assert!(copied.unwrap().success());
        let old = fs::read(&installed).unwrap();
        let mut child = std::process::Command::new(&installed)
            .arg("600")
            .spawn()
            .unwrap();
        let aside = directory.path().join("new");
        fs::write(&aside, b"the new release").unwrap();
        fs::rename(&aside, &installed).unwrap();

        let backups = directory.path().join("backups");
        fs::create_dir(&backups).unwrap();
        let kept = backup_current_binary(Running::Process(child.id()), &backups)
            .await
            .unwrap();
        assert_eq!((kept.digest, kept.copied), (Digest::of(&old), true));
        assert_eq!(fs::read(&kept.path).unwrap(), old);
        let again = backup_current_binary(Running::Process(child.id()), &backups)
            .await
            .unwrap();
        assert!(!again.copied);

        fs::write(&kept.path, b"damaged").unwrap();
        let mended = backup_current_binary(Running::Process(child.id()), &backups)
            .await
            .unwrap();
        assert!(mended.copied);
        assert_eq!(fs::read(&kept.path).unwrap(), old);
        assert_eq!(fs::read_dir(&backups).unwrap().count(), 1);
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn a_database_that_does_not_run_is_kept_from_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let installed = directory.path().join("database");
        fs::write(&installed, b"installed").unwrap();
        let kept = backup_current_binary(Running::Path(installed), directory.path())
            .await
            .unwrap();
        assert_eq!(kept.digest, Digest::of(b"installed"));
    }
}
