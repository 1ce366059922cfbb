//! The database's data, copied before a release that changes their form, and put back with the program that left them so.
//! Nothing here is touched while the database runs. The copy lies in a directory of ours among the data: on the same disk,
//! whatever is mounted where.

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
/// Not whole yet.
const COPYING: &str = "copying";
/// What a newer program wrote. Until the next copy somebody can look there for what is missing.
const GIVEN_UP: &str = "given-up";
/// Of a program that serves with newer data by now. It goes with the next copy.
const OUTDATED: &str = "outdated";
/// A copy whose files are being moved back.
const GOING_BACK: &str = "going-back";
/// A directory, its parent, and as many as an empty one has.
const INODES_NEEDED: u64 = 8;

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

    /// Whether a copy could be made, as far as that shows while the database runs. Blocking.
    pub fn has_room(&self) -> Result<(), binary::Error> {
        require_writable(&self.directory)?;
        let size = size(&self.directory).map_err(binary::Error::Staging)?;
        if shares_blocks(&self.directory) {
            return Ok(());
        }
        require_room(&self.directory, size, INODES_NEEDED)
    }

    /// The newest of another program stays too: of two updates in a row both can be taken back.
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

    /// What is not needed any more once these data are copied: all but the newest copy that another program left. Blocking.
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

    /// Whether this program would meet data that a newer one wrote, and its own are kept. Blocking.
    pub fn is_kept_for(&self, program: &Digest) -> bool {
        self.copy_of(program).is_some() || self.own().join(GOING_BACK).exists()
    }

    fn copy_of(&self, program: &Digest) -> Option<PathBuf> {
        let program = program.to_string();
        let mut copies = fs::read_dir(self.own()).ok()?.filter_map(Result::ok);
        let copy = copies.find(|copy| copy.file_name().to_string_lossy().ends_with(&program));
        copy.map(|copy| copy.path())
    }

    /// This program has proven itself on the data as they are, as after a downgrade. Its next start must not bring
    /// those back that it left long ago. Blocking.
    pub fn retire(&self, program: &Digest) -> Result<(), Error> {
        let Some(copy) = self.copy_of(program) else {
            return Ok(());
        };
        let outdated = self.own().join(OUTDATED);
        remove_all(&outdated)?;
        rename_durably(&copy, &outdated)
    }

    /// Its own data, where they are kept; `false`: they are as it left them. Blocking.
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

    /// Whoever was interrupted had moved all that was there out of the way.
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

    /// Without our own.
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

/// What the files take on disk.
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

/// A copy takes neither room nor time on some file systems.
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
        // Tried again: the new program has been there.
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
        // Another plan has a copy of its own, and the place for it.
        place.copy(&old, 2).await;
        assert_eq!(place.read(&given_up), None);
    }

    /// A release was taken back, and the one before it failed as well: the first program met data that it could not read.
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
        // Of one program the newest data count.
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

    /// Killed between any two renames, the next start ends with the same.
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
