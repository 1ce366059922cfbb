//! Copies the database's data directory before a release that changes the data format
//! (`--back-up-data`), and restores the copy in a rollback to the previous binary.
//!
//! Data is copied and restored only while the database is stopped. The copies are stored inside the
//! data directory, so they are on the same file system regardless of mount points:
//!
//! ```text
//! DATA_DIR/.aegis-updates/
//!     PLAN-DIGEST/   the data as binary DIGEST left it before PLAN
//!     copying/       a copy in progress
//!     going-back/    a copy that is being restored (`RESTORING`)
//!     given-up/      the data that the last restore replaced (`REPLACED`)
//!     outdated/      a copy that must no longer be restored
//! ```

mod copying;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::DataCopy;

use super::binary::{self, require_space, require_writable};
use super::files::{self, Error, entries, io_context, rename_durably, run_blocking, sync_parent};
use super::lock::ExecutorLock;

const COPY_ROOT: &str = ".aegis-updates";
/// The directory in which `crate::protection` keeps its own, separate copies. Like `COPY_ROOT`, it
/// is never copied or restored.
pub const COPIES: &str = ".aegis-updates-copies";
/// Holds a copy until it is complete.
const COPYING: &str = "copying";
/// Holds the newer data that a restore replaced. An operator can recover records from it until the
/// next copy is made.
const REPLACED: &str = "given-up";
/// Holds a copy whose binary has since served newer data. The next copy deletes it.
const OUTDATED: &str = "outdated";
/// Holds a copy while its files are moved back into place.
const RESTORING: &str = "going-back";
/// The free inodes to require: the copy's directory, its parent and a small margin.
const INODES_NEEDED: u64 = 8;

/// The database's data directory and the copies inside it.
#[derive(Debug, Clone)]
pub struct DatabaseDataDir {
    directory: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum DataCopyError {
    #[error(transparent)]
    Files(#[from] Error),
    #[error("failed to copy the data directory: {0}")]
    Copy(String),
    #[error("copying the data directory timed out after {0:?}")]
    TimedOut(Duration),
}

impl DatabaseDataDir {
    pub const fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    fn copy_root(&self) -> PathBuf {
        self.directory.join(COPY_ROOT)
    }

    /// Checks that the directory is writable and has space for a copy of the data at its current
    /// size. Blocking.
    pub fn check_disk_space(&self) -> Result<(), binary::Error> {
        require_writable(&self.directory)?;
        let size = size(&self.directory).map_err(binary::Error::Staging)?;
        if supports_reflinks(&self.directory) {
            return Ok(());
        }
        require_space(&self.directory, size, INODES_NEEDED)
    }

    /// Copies the data, unless this plan (rolling update) has already done so.
    ///
    /// The newest copy that belongs to a different binary is kept, so that two consecutive updates
    /// can both be rolled back.
    pub async fn copy(&self, request: &DataCopy, lock: &ExecutorLock) -> Result<(), DataCopyError> {
        let (
            data,
            DataCopy {
                binary: source,
                plan,
                ..
            },
        ) = (self.clone(), request.clone());
        let destination = self.copy_root().join(format!("{plan}-{source}"));
        let (existing_copy, copying) = (destination.clone(), self.copy_root().join(COPYING));
        let temporary = copying.clone();
        // Make room and list the entries to copy. `None` means that the copy already exists.
        let entries = run_blocking(move || {
            data.finish_restore()?;
            if existing_copy.exists() {
                return Ok(None);
            }
            data.prune_copies(&source)?;
            fs::create_dir_all(&temporary)
                .map_err(io_context("create the directory", &temporary))?;
            data.entries().map(Some)
        });
        let Some(entries) = entries.await? else {
            return Ok(());
        };
        if !entries.is_empty() {
            copying::copy_entries(entries, &copying, request.timeout.as_duration(), lock).await?;
        }
        // Sync the copy before it gets its final name, so that a named copy is always complete.
        let result = run_blocking(move || {
            let directory_handle =
                fs::File::open(&copying).map_err(io_context("open", &copying))?;
            rustix::fs::syncfs(directory_handle).map_err(files::errno_context("sync", &copying))?;
            rename_durably(&copying, &destination)
        });
        Ok(result.await?)
    }

    /// Makes space for a copy of the data of binary `source`, by deleting everything except the
    /// newest copy that belongs to a different binary. Blocking.
    fn prune_copies(&self, source: &Digest) -> Result<(), Error> {
        let source = source.to_string();
        let copy_root = self.copy_root();
        if !copy_root.exists() {
            return Ok(());
        }
        let mut copies = entries(&copy_root)?;
        let name = |path: &PathBuf| {
            path.file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        };
        copies.sort_by_key(|path| {
            fs::metadata(path)
                .and_then(|copy_metadata| copy_metadata.modified())
                .ok()
        });
        // The name of a complete copy starts with its plan ID, which has the prefix `p-`.
        let is_copy_of_other_binary =
            |path: &&PathBuf| name(path).starts_with("p-") && !name(path).ends_with(&source);
        let retained = copies.iter().rfind(is_copy_of_other_binary).cloned();
        let obsolete = copies
            .iter()
            .filter(|path| Some(*path) != retained.as_ref());
        obsolete.into_iter().try_for_each(|path| remove_all(path))
    }

    /// Whether data must be restored before this binary starts, because it has a copy or a restore
    /// was interrupted. Blocking.
    pub fn needs_restore(&self, binary_digest: &Digest) -> bool {
        self.copy_of(binary_digest).is_some() || self.copy_root().join(RESTORING).exists()
    }

    /// Returns the directory of the copy that belongs to this binary, if there is one.
    fn copy_of(&self, binary_digest: &Digest) -> Option<PathBuf> {
        let binary_digest = binary_digest.to_string();
        let mut copies = fs::read_dir(self.copy_root()).ok()?.filter_map(Result::ok);
        let copy = copies.find(|copy| copy.file_name().to_string_lossy().ends_with(&binary_digest));
        copy.map(|copy| copy.path())
    }

    /// Marks this binary's copy as outdated. Blocking.
    ///
    /// Called once the binary has been verified on the current data, for example after a downgrade.
    /// Its next start would otherwise replace that data with the old copy.
    pub fn mark_outdated(&self, binary_digest: &Digest) -> Result<(), Error> {
        let Some(copy) = self.copy_of(binary_digest) else {
            return Ok(());
        };
        let outdated = self.copy_root().join(OUTDATED);
        remove_all(&outdated)?;
        rename_durably(&copy, &outdated)
    }

    /// Restores this binary's copy and moves the current data aside. Returns `false` if there is
    /// nothing to restore. Safe to repeat after a crash. Blocking.
    pub fn restore(&self, binary_digest: &Digest) -> Result<bool, Error> {
        if let Some(copy) = self.copy_of(binary_digest) {
            let replaced = self.copy_root().join(REPLACED);
            fs::create_dir_all(&replaced).map_err(io_context("create the directory", &replaced))?;
            for entry in self.entries()? {
                move_into(&entry, &replaced)?;
            }
            rename_durably(&copy, &self.copy_root().join(RESTORING))?;
        }
        self.finish_restore()
    }

    /// Moves the files of a restore in progress into place, and returns whether there was one. The
    /// `RESTORING` directory exists only once all the newer data has been moved aside.
    fn finish_restore(&self) -> Result<bool, Error> {
        let restoring = self.copy_root().join(RESTORING);
        if !restoring.exists() {
            return Ok(false);
        }
        for entry in entries(&restoring)? {
            move_into(&entry, &self.directory)?;
        }
        sync_parent(&self.copy_root())?;
        fs::remove_dir(&restoring).map_err(io_context("remove", &restoring))?;
        sync_parent(&restoring)?;
        Ok(true)
    }

    /// Lists the data directory, without the directories that hold copies.
    fn entries(&self) -> Result<Vec<PathBuf>, Error> {
        let mut entries = entries(&self.directory)?;
        entries.retain(|entry| !is_copy_directory(entry));
        Ok(entries)
    }
}

fn is_copy_directory(entry: &Path) -> bool {
    entry.ends_with(COPY_ROOT) || entry.ends_with(COPIES)
}

fn move_into(entry: &Path, directory: &Path) -> Result<(), Error> {
    let to = directory.join(entry.file_name().unwrap_or_default());
    fs::rename(entry, &to).map_err(io_context("rename to", &to))
}

fn remove_all(directory: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(io_context("remove", directory)(error))
        }
        _ => Ok(()),
    }
}

/// Returns the disk usage of the data in bytes, without the copies.
fn size(directory: &Path) -> Result<u64, Error> {
    use std::os::unix::fs::MetadataExt as _;
    let mut sum: u64 = 0;
    for entry in entries(directory)? {
        if is_copy_directory(&entry) {
            continue;
        }
        let metadata = fs::symlink_metadata(&entry).map_err(io_context("stat", &entry))?;
        // `blocks` counts 512-byte units.
        sum = sum.saturating_add(metadata.blocks().saturating_mul(512));
        if metadata.is_dir() {
            sum = sum.saturating_add(size(&entry)?);
        }
    }
    Ok(sum)
}

/// Whether the file system supports reflinks, which make a copy take almost no space or time.
pub fn supports_reflinks(directory: &Path) -> bool {
    let create_temp_file = || tempfile::tempfile_in(directory);
    let (Ok(mut from), Ok(to)) = (create_temp_file(), create_temp_file()) else {
        return false;
    };
    std::io::Write::write_all(&mut from, &[1; 4096]).is_ok()
        && rustix::fs::ioctl_ficlone(&to, &from).is_ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use aegis_updates_core::base::duration::Millis;
    use aegis_updates_core::base::ids::PlanId;

    use super::*;

    struct Fixture {
        _root: tempfile::TempDir,
        data: DatabaseDataDir,
        lock: ExecutorLock,
    }

    impl Fixture {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            let directory = root.path().join("data");
            fs::create_dir_all(directory.join("tables")).unwrap();
            Self {
                data: DatabaseDataDir::new(directory),
                lock: ExecutorLock::try_acquire(&root.path().join("lock")).unwrap(),
                _root: root,
            }
        }

        fn write(&self, name: &str, text: &str) {
            fs::write(self.data.directory.join(name), text).unwrap();
        }

        fn read(&self, name: &str) -> Option<String> {
            fs::read_to_string(self.data.directory.join(name)).ok()
        }

        async fn copy(&self, source: &Digest, plan: u64) {
            let request = DataCopy {
                binary: *source,
                plan: PlanId(plan),
                timeout: Millis::seconds(20),
            };
            self.data.copy(&request, &self.lock).await.unwrap();
        }
    }

    #[tokio::test]
    async fn restore_moves_newer_data_aside() {
        let fixture = Fixture::new();
        let [old, new] = ["old", "new"].map(|name| Digest::of(name.as_bytes()));
        fixture.write("keys", "old");
        fixture.write("tables/one", "old");
        let private = fs::Permissions::from_mode(0o600);
        fs::set_permissions(fixture.data.directory.join("keys"), private).unwrap();
        fixture.data.check_disk_space().unwrap();
        assert!(!fixture.data.needs_restore(&old));
        fixture.copy(&old, 1).await;
        fixture.write("keys", "new");
        fixture.write("more", "new");
        // A retry must keep the first copy, because the new binary has changed the data.
        fixture.copy(&old, 1).await;
        assert!(!fixture.data.restore(&new).unwrap());
        assert!(fixture.data.needs_restore(&old));
        assert!(fixture.data.restore(&old).unwrap());
        assert_eq!(fixture.read("keys").as_deref(), Some("old"));
        assert_eq!(fixture.read("tables/one").as_deref(), Some("old"));
        assert_eq!(fixture.read("more"), None);
        let keys_metadata = fs::metadata(fixture.data.directory.join("keys")).unwrap();
        assert_eq!(keys_metadata.permissions().mode() & 0o777, 0o600);
        let replaced = format!("{COPY_ROOT}/{REPLACED}/more");
        assert_eq!(fixture.read(&replaced).as_deref(), Some("new"));
        assert!(!fixture.data.restore(&old).unwrap());
        // Another plan makes its own copy, and deletes the replaced data to make space.
        fixture.copy(&old, 2).await;
        assert_eq!(fixture.read(&replaced), None);
    }

    /// If two consecutive releases are rolled back, the oldest binary needs its own copy, because
    /// it cannot read the newer data.
    #[tokio::test]
    async fn keeps_copies_of_the_last_two_binaries() {
        let fixture = Fixture::new();
        let binary_digests = ["1", "2", "3"].map(|name| Digest::of(name.as_bytes()));
        let [first, second, third] = binary_digests;
        for (plan, binary_digest) in (1..).zip(binary_digests) {
            fixture.write("keys", &plan.to_string());
            fixture.copy(&binary_digest, plan).await;
        }
        assert!(!fixture.data.needs_restore(&first));
        assert!(fixture.data.restore(&third).unwrap());
        assert!(fixture.data.restore(&second).unwrap());
        assert_eq!(fixture.read("keys").as_deref(), Some("2"));
        // Only the newest copy of each binary is kept.
        fixture.write("keys", "4");
        fixture.copy(&second, 4).await;
        fixture.write("keys", "5");
        fixture.copy(&second, 5).await;
        fixture.data.restore(&second).unwrap();
        assert_eq!(fixture.read("keys").as_deref(), Some("5"));
        assert!(!fixture.data.needs_restore(&second));
    }

    #[tokio::test]
    async fn outdated_copy_is_not_restored() {
        let (fixture, old) = (Fixture::new(), Digest::of(b"old"));
        fixture.write("keys", "old");
        fixture.copy(&old, 1).await;
        fixture.write("keys", "new");
        fixture.data.mark_outdated(&old).unwrap();
        assert!(!fixture.data.restore(&old).unwrap());
        assert_eq!(fixture.read("keys").as_deref(), Some("new"));
    }

    /// If the daemon is killed between any two renames, the next attempt has the same result.
    #[tokio::test]
    async fn interrupted_restore_resumes() {
        // The crash happens before any rename (0), after one entry was moved aside (1), or after
        // the copy was renamed to `RESTORING` (2).
        for crash_point in 0..3 {
            let fixture = Fixture::new();
            let old = Digest::of(b"old");
            fixture.write("keys", "old");
            fixture.copy(&old, 1).await;
            fixture.write("keys", "new");
            let copy_root = fixture.data.copy_root();
            fs::create_dir_all(copy_root.join(REPLACED)).unwrap();
            if crash_point > 0 {
                move_into(
                    &fixture.data.directory.join("keys"),
                    &copy_root.join(REPLACED),
                )
                .unwrap();
            }
            if crash_point > 1 {
                let tables = fixture.data.directory.join("tables");
                move_into(&tables, &copy_root.join(REPLACED)).unwrap();
                let copy = fixture.data.copy_of(&old).unwrap();
                fs::rename(copy, copy_root.join(RESTORING)).unwrap();
            }
            assert!(fixture.data.needs_restore(&old));
            assert!(
                fixture.data.restore(&old).unwrap(),
                "crash point {crash_point}"
            );
            assert_eq!(
                fixture.read("keys").as_deref(),
                Some("old"),
                "crash point {crash_point}"
            );
            assert!(fixture.data.directory.join("tables").is_dir());
        }
    }
}
