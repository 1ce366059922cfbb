//! Copies the database's data directory before a release that changes the data format
//! (`--back-up-data`), and restores the copy when the previous binary is rolled back to.
//!
//! Data is copied and restored only while the database is stopped. The copies are stored inside the
//! data directory, so they are on the same file system regardless of mount points:
//!
//! ```text
//! DATA_DIR/.aegis-updates/
//!     PLAN-DIGEST/   the data as binary DIGEST left it before PLAN
//!     copying/       a copy in progress
//!     going-back/    a copy that is being restored
//!     given-up/      the data that the last restore replaced
//!     outdated/      a copy that must no longer be restored
//! ```

mod copying;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::DataCopy;

use super::binary::{self, require_room, require_writable};
use super::files::{self, Error, at, entries, off_runtime, rename_durably, sync_parent};
use super::lock::ExecutorLock;

const OWN: &str = ".aegis-updates";
/// The copies that the data checks keep. They are not part of the data either.
pub const COPIES: &str = ".aegis-updates-copies";
/// Holds a copy until it is complete.
const COPYING: &str = "copying";
/// Holds the newer data that a restore replaced. An operator can recover records from it until the
/// next copy is made.
const GIVEN_UP: &str = "given-up";
/// Holds a copy whose binary has since served newer data. The next copy deletes it.
const OUTDATED: &str = "outdated";
/// Holds a copy while its files are moved back into place.
const GOING_BACK: &str = "going-back";
/// The free inodes to require: the copy's directory, its parent and a small margin.
const INODES_NEEDED: u64 = 8;

/// The database's data directory and the copies inside it.
#[derive(Debug, Clone)]
pub struct Data {
    directory: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    #[error(transparent)]
    Files(#[from] Error),
    #[error("failed to copy the data directory: {0}")]
    Copy(String),
    #[error("copying the data directory timed out after {0:?}")]
    TookTooLong(Duration),
}

impl Data {
    pub const fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    fn own(&self) -> PathBuf {
        self.directory.join(OWN)
    }

    /// Checks that the directory is writable and has space for a copy of the data at its current
    /// size. Blocking.
    pub fn has_room(&self) -> Result<(), binary::Error> {
        require_writable(&self.directory)?;
        let size = size(&self.directory).map_err(binary::Error::Staging)?;
        if shares_blocks(&self.directory) {
            return Ok(());
        }
        require_room(&self.directory, size, INODES_NEEDED)
    }

    /// Copies the data, unless this plan has already done so.
    ///
    /// The newest copy of a different binary is kept, so that two consecutive updates can both be
    /// rolled back.
    pub async fn copy(&self, wanted: &DataCopy, lock: &ExecutorLock) -> Result<(), Trouble> {
        let (data, DataCopy { of, plan, .. }) = (self.clone(), wanted.clone());
        let whole = self.own().join(format!("{plan}-{of}"));
        let (known, copying) = (whole.clone(), self.own().join(COPYING));
        let aside = copying.clone();
        let entries = off_runtime(move || {
            data.finish()?;
            if known.exists() {
                return Ok(None);
            }
            data.make_way(&of)?;
            fs::create_dir_all(&aside).map_err(at("create the directory", &aside))?;
            data.entries().map(Some)
        });
        let Some(entries) = entries.await? else {
            return Ok(());
        };
        if !entries.is_empty() {
            copying::copied(entries, &copying, wanted.timeout.as_duration(), lock).await?;
        }
        let kept = off_runtime(move || {
            let opened = fs::File::open(&copying).map_err(at("open", &copying))?;
            rustix::fs::syncfs(opened).map_err(files::errno_at("sync", &copying))?;
            rename_durably(&copying, &whole)
        });
        Ok(kept.await?)
    }

    /// Makes space for a copy of binary `of` by deleting everything except the newest copy of a
    /// different binary. Blocking.
    fn make_way(&self, of: &Digest) -> Result<(), Error> {
        let of = of.to_string();
        let own = self.own();
        if !own.exists() {
            return Ok(());
        }
        let mut copies = entries(&own)?;
        let name = |path: &PathBuf| {
            path.file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        };
        copies.sort_by_key(|path| fs::metadata(path).and_then(|known| known.modified()).ok());
        let is_other = |path: &&PathBuf| name(path).starts_with("p-") && !name(path).ends_with(&of);
        let stays = copies.iter().rfind(is_other).cloned();
        let go = copies.iter().filter(|path| Some(*path) != stays.as_ref());
        go.into_iter().try_for_each(|path| remove_all(path))
    }

    /// Whether data must be restored before this binary starts, because it has a copy or a restore
    /// was interrupted. Blocking.
    pub fn is_kept_for(&self, program: &Digest) -> bool {
        self.copy_of(program).is_some() || self.own().join(GOING_BACK).exists()
    }

    fn copy_of(&self, program: &Digest) -> Option<PathBuf> {
        let program = program.to_string();
        let mut copies = fs::read_dir(self.own()).ok()?.filter_map(Result::ok);
        let copy = copies.find(|copy| copy.file_name().to_string_lossy().ends_with(&program));
        copy.map(|copy| copy.path())
    }

    /// Marks this binary's copy as outdated. Blocking.
    ///
    /// Called once the binary has been verified on the current data, for example after a downgrade.
    /// Its next start would otherwise replace that data with the old copy.
    pub fn retire(&self, program: &Digest) -> Result<(), Error> {
        let Some(copy) = self.copy_of(program) else {
            return Ok(());
        };
        let outdated = self.own().join(OUTDATED);
        remove_all(&outdated)?;
        rename_durably(&copy, &outdated)
    }

    /// Restores this binary's copy and moves the current data aside. Returns `false` if there is
    /// nothing to restore. Safe to repeat after a crash. Blocking.
    pub fn put_back(&self, program: &Digest) -> Result<bool, Error> {
        if let Some(copy) = self.copy_of(program) {
            let given_up = self.own().join(GIVEN_UP);
            fs::create_dir_all(&given_up).map_err(at("create the directory", &given_up))?;
            for entry in self.entries()? {
                move_into(&entry, &given_up)?;
            }
            rename_durably(&copy, &self.own().join(GOING_BACK))?;
        }
        self.finish()
    }

    /// Moves the files of a restore in progress into place, and returns whether there was one. The
    /// staging directory only exists once all the newer data has been moved aside.
    fn finish(&self) -> Result<bool, Error> {
        let going_back = self.own().join(GOING_BACK);
        if !going_back.exists() {
            return Ok(false);
        }
        for entry in entries(&going_back)? {
            move_into(&entry, &self.directory)?;
        }
        sync_parent(&self.own())?;
        fs::remove_dir(&going_back).map_err(at("remove", &going_back))?;
        sync_parent(&going_back)?;
        Ok(true)
    }

    /// Lists the data directory, without the directories that hold copies.
    fn entries(&self) -> Result<Vec<PathBuf>, Error> {
        let mut entries = entries(&self.directory)?;
        entries.retain(|entry| !is_ours(entry));
        Ok(entries)
    }
}

fn is_ours(entry: &Path) -> bool {
    entry.ends_with(OWN) || entry.ends_with(COPIES)
}

fn move_into(entry: &Path, directory: &Path) -> Result<(), Error> {
    let to = directory.join(entry.file_name().unwrap_or_default());
    fs::rename(entry, &to).map_err(at("rename to", &to))
}

fn remove_all(directory: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(at("remove", directory)(error))
        }
        _ => Ok(()),
    }
}

/// Returns the disk usage of the data in bytes, without the copies.
fn size(directory: &Path) -> Result<u64, Error> {
    use std::os::unix::fs::MetadataExt as _;
    let mut sum: u64 = 0;
    for entry in entries(directory)? {
        if is_ours(&entry) {
            continue;
        }
        let of = fs::symlink_metadata(&entry).map_err(at("stat", &entry))?;
        sum = sum.saturating_add(of.blocks().saturating_mul(512));
        if of.is_dir() {
            sum = sum.saturating_add(size(&entry)?);
        }
    }
    Ok(sum)
}

/// Whether the file system supports reflinks, which make a copy take almost no space or time.
pub fn shares_blocks(directory: &Path) -> bool {
    let made = || tempfile::tempfile_in(directory);
    let (Ok(mut from), Ok(to)) = (made(), made()) else {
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

    struct Place {
        _root: tempfile::TempDir,
        data: Data,
        lock: ExecutorLock,
    }

    impl Place {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            let directory = root.path().join("data");
            fs::create_dir_all(directory.join("tables")).unwrap();
            Self {
                data: Data::new(directory),
                lock: ExecutorLock::take(&root.path().join("lock")).unwrap(),
                _root: root,
            }
        }

        fn write(&self, name: &str, text: &str) {
            fs::write(self.data.directory.join(name), text).unwrap();
        }

        fn read(&self, name: &str) -> Option<String> {
            fs::read_to_string(self.data.directory.join(name)).ok()
        }

        async fn copy(&self, of: &Digest, plan: u64) {
            let wanted = DataCopy {
                of: *of,
                plan: PlanId(plan),
                timeout: Millis::seconds(20),
            };
            self.data.copy(&wanted, &self.lock).await.unwrap();
        }
    }

    #[tokio::test]
    async fn data_go_back_as_they_were_and_what_came_later_is_set_aside() {
        let place = Place::new();
        let [old, new] = ["old", "new"].map(|name| Digest::of(name.as_bytes()));
        place.write("keys", "old");
        place.write("tables/one", "old");
        let private = fs::Permissions::from_mode(0o600);
        fs::set_permissions(place.data.directory.join("keys"), private).unwrap();
        place.data.has_room().unwrap();
        assert!(!place.data.is_kept_for(&old));
        place.copy(&old, 1).await;
        place.write("keys", "new");
        place.write("more", "new");
        // A retry must keep the first copy, because the new binary has changed the data.
        place.copy(&old, 1).await;
        assert!(!place.data.put_back(&new).unwrap());
        assert!(place.data.is_kept_for(&old));
        assert!(place.data.put_back(&old).unwrap());
        assert_eq!(place.read("keys").as_deref(), Some("old"));
        assert_eq!(place.read("tables/one").as_deref(), Some("old"));
        assert_eq!(place.read("more"), None);
        let kept = fs::metadata(place.data.directory.join("keys")).unwrap();
        assert_eq!(kept.permissions().mode() & 0o777, 0o600);
        let given_up = format!("{OWN}/{GIVEN_UP}/more");
        assert_eq!(place.read(&given_up).as_deref(), Some("new"));
        assert!(!place.data.put_back(&old).unwrap());
        // Another plan makes its own copy, and deletes the replaced data to make space.
        place.copy(&old, 2).await;
        assert_eq!(place.read(&given_up), None);
    }

    /// If two consecutive releases are rolled back, the oldest binary needs its own copy, because
    /// it cannot read the newer data.
    #[tokio::test]
    async fn two_updates_in_a_row_go_back_and_a_third_makes_way() {
        let place = Place::new();
        let programs = ["1", "2", "3"].map(|name| Digest::of(name.as_bytes()));
        let [first, second, third] = programs;
        for (plan, program) in (1..).zip(programs) {
            place.write("keys", &plan.to_string());
            place.copy(&program, plan).await;
        }
        assert!(!place.data.is_kept_for(&first));
        assert!(place.data.put_back(&third).unwrap());
        assert!(place.data.put_back(&second).unwrap());
        assert_eq!(place.read("keys").as_deref(), Some("2"));
        // Only the newest copy of each binary is kept.
        place.write("keys", "4");
        place.copy(&second, 4).await;
        place.write("keys", "5");
        place.copy(&second, 5).await;
        place.data.put_back(&second).unwrap();
        assert_eq!(place.read("keys").as_deref(), Some("5"));
        assert!(!place.data.is_kept_for(&second));
    }

    #[tokio::test]
    async fn a_copy_is_not_put_back_once_its_program_has_served_on_newer_data() {
        let (place, old) = (Place::new(), Digest::of(b"old"));
        place.write("keys", "old");
        place.copy(&old, 1).await;
        place.write("keys", "new");
        place.data.retire(&old).unwrap();
        assert!(!place.data.put_back(&old).unwrap());
        assert_eq!(place.read("keys").as_deref(), Some("new"));
    }

    /// If the daemon is killed between any two renames, the next attempt has the same result.
    #[tokio::test]
    async fn what_was_interrupted_is_finished() {
        for moved in 0..3 {
            let place = Place::new();
            let old = Digest::of(b"old");
            place.write("keys", "old");
            place.copy(&old, 1).await;
            place.write("keys", "new");
            let own = place.data.own();
            fs::create_dir_all(own.join(GIVEN_UP)).unwrap();
            if moved > 0 {
                move_into(&place.data.directory.join("keys"), &own.join(GIVEN_UP)).unwrap();
            }
            if moved > 1 {
                let tables = place.data.directory.join("tables");
                move_into(&tables, &own.join(GIVEN_UP)).unwrap();
                let copy = place.data.copy_of(&old).unwrap();
                fs::rename(copy, own.join(GOING_BACK)).unwrap();
            }
            assert!(place.data.is_kept_for(&old));
            assert!(place.data.put_back(&old).unwrap(), "after {moved}");
            assert_eq!(place.read("keys").as_deref(), Some("old"), "after {moved}");
            assert!(place.data.directory.join("tables").is_dir());
        }
    }
}
