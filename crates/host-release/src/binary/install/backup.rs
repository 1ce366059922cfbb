//! Saves the running binary under its SHA-256 digest, so that a rollback needs neither the server
//! that it came from nor disk space for a download.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_os::{
    DigestCache, background, copy_contents, digest_of, files, guarded, proc,
};
use aegis_updates_model::base::digest::Digest;

use crate::binary::Error;
use crate::binary::plain_file::apply_error;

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
    background::run_blocking(move || backup(&running, &directory)).await
}

/// Whether `directory` has an intact copy of this binary. If so, also syncs the directory, because
/// the process that renamed the copy may have crashed before it did.
pub async fn has_durable_backup(
    directory: &Path,
    digest: &Digest,
    digests: &Arc<DigestCache>,
) -> Result<bool, Error> {
    let (path, digest, digests) = (directory.join(digest.to_string()), *digest, digests.clone());
    background::run_blocking(move || has_backup(&path, &digest, &digests)).await
}

/// Whether `path` is an intact copy. If so, also syncs its directory. Uses the digest cache to
/// avoid hashing the file again, because the node may be out of rotation while this runs.
fn has_backup(path: &Path, digest: &Digest, digests: &DigestCache) -> Result<bool, Error> {
    let is_intact = path.exists()
        && digests
            .hash_path(path)
            .is_ok_and(|actual_digest| actual_digest == *digest);
    if is_intact {
        files::sync_parent(path).map_err(Error::Applying)?;
    }
    Ok(is_intact)
}

fn backup(running: &Running, directory: &Path) -> Result<Backup, Error> {
    let (source, name) = match running {
        Running::Process(pid) => (
            proc::open_executable(*pid),
            PathBuf::from(format!("/proc/{pid}/exe")),
        ),
        Running::Path(path) => (guarded::open_input(path), path.clone()),
    };

    let source = source.map_err(apply_error("open", &name))?;
    let digest = digest_of(&source).map_err(apply_error("read", &name))?;
    let size = source.metadata().map_err(apply_error("stat", &name))?.len();
    let path = directory.join(digest.to_string());
    let saved = |copied| Backup {
        path: path.clone(),
        digest,
        size,
        copied,
    };
    if has_backup(&path, &digest, &DigestCache::default())? {
        return Ok(saved(false));
    }
    // The rename below replaces any corrupt file at `path`.
    let temp_path = files::sibling_path(&path, ".", ".part");
    let copy =
        files::create_exclusive(&temp_path, 0o700).map_err(apply_error("create", &temp_path))?;
    fail_point("backup.created");
    copy_contents(&source, &copy).map_err(apply_error("copy to", &temp_path))?;
    fail_point("backup.copied");
    copy.sync_all().map_err(apply_error("sync", &temp_path))?;
    let actual_digest = digest_of(&copy).map_err(apply_error("read back", &temp_path))?;
    if actual_digest != digest {
        return Err(Error::mismatch(&temp_path, &digest, actual_digest));
    }
    fail_point("backup.synced");
    files::rename_durably(&temp_path, &path).map_err(Error::Applying)?;
    fail_point("backup.kept");
    Ok(saved(true))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn backs_up_running_executable_even_if_path_was_replaced() {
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
        let temp_path = directory.path().join("new");
        fs::write(&temp_path, b"the new release").unwrap();
        fs::rename(&temp_path, &installed).unwrap();

        let backups = directory.path().join("backups");
        fs::create_dir(&backups).unwrap();
        let saved = backup_current_binary(Running::Process(child.id()), &backups)
            .await
            .unwrap();
        assert_eq!((saved.digest, saved.copied), (Digest::of(&old), true));
        assert_eq!(fs::read(&saved.path).unwrap(), old);
        // An intact copy is reused.
        let repeated = backup_current_binary(Running::Process(child.id()), &backups)
            .await
            .unwrap();
        assert!(!repeated.copied);

        // A corrupt copy is replaced.
        fs::write(&saved.path, b"damaged").unwrap();
        let repaired = backup_current_binary(Running::Process(child.id()), &backups)
            .await
            .unwrap();
        assert!(repaired.copied);
        assert_eq!(fs::read(&saved.path).unwrap(), old);
        assert_eq!(fs::read_dir(&backups).unwrap().count(), 1);
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[tokio::test]
    async fn backs_up_stopped_database_from_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let installed = directory.path().join("database");
        fs::write(&installed, b"installed").unwrap();
        let saved = backup_current_binary(Running::Path(installed), directory.path())
            .await
            .unwrap();
        assert_eq!(saved.digest, Digest::of(b"installed"));
    }
}
