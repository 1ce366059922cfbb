//! The directories that hold the copies. Only this process's user can enter them. All functions
//! here block.
//!
//! ```text
//! STORE/
//!     ID/        a complete copy, with a manifest. Only a backup changes its own
//!     scratch/   the copy for a trial, or one that is being made or deleted
//! ```

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{Error, errno_context, io_context};
use aegis_updates_host_os::{copy_contents, files, json_file};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::{CopyId, CopyInfo, CopyKind};
use serde::{Deserialize, Serialize};

use super::data_dir::{
    Copied, DataDir, Links, copy_attributes, data_entries, open_directory, path_of,
};
use super::migration;
use super::own_files::OwnFiles;
use super::placement::{Directory, Found, Placement};
use super::restore::{SavedFiles, remove};

const MANIFEST: &str = ".aegis-updates-copy.json";
pub const SCRATCH: &str = "scratch";
/// In the scratch directory, the files of a converted model. In the store, the copy that is being
/// made of them.
pub const EXPORT: &str = ".aegis-updates-export";

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    kind: CopyKind,
    binary: Option<Digest>,
    bytes: u64,
    links: Links,
}

impl Manifest {
    /// It names no binary, so that no rollback restores the copy.
    pub(super) const fn of_archive(bytes: u64) -> Self {
        Self {
            kind: CopyKind::Archive,
            binary: None,
            bytes,
            links: Links::new(),
        }
    }
}

/// Something that an operator should know about a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StoreNote {
    #[error("copies cannot be kept outside this data directory; exclude {} from backups and from `chown -R`", .0.display())]
    Inside(PathBuf),
    #[error(
        "the copies in {} are set aside, because another user can write there. Delete that directory or, if you \
         trust its content, give it back to the daemon's user with mode 0700", .0.display()
    )]
    Exposed(PathBuf),
    #[error(
        "the copies in {} are set aside, because the data directory was replaced. Delete that directory if you no \
         longer need them", .0.display()
    )]
    Orphaned(PathBuf),
}

/// The copies of one data directory.
pub struct Store {
    data_dir: PathBuf,
    found: Found,
    is_writable: bool,
}

impl Drop for Store {
    /// Removes the empty directories, so that a rehearsal leaves nothing behind.
    fn drop(&mut self) {
        for directory in self.found.usable.iter().filter(|_| self.is_writable) {
            let _ = fs::remove_dir(directory.entry());
        }
    }
}

impl Store {
    /// Opens the store for listing. It does not have to exist.
    pub fn open(data_dir: &Path) -> Result<Self, Error> {
        let handle = open_directory(data_dir).map_err(io_context("open", data_dir))?;
        Ok(Self {
            data_dir: data_dir.to_owned(),
            found: Placement::new(data_dir, Some(&handle)).find()?,
            is_writable: false,
        })
    }

    /// Opens the store for changes, and creates it if necessary. `daemon_dir` is `node.data_dir`.
    pub fn create(data: &DataDir, daemon_dir: &Path) -> Result<Self, Error> {
        let placement = Placement::new(data.path(), Some(&data.handle));
        let mut store = Self {
            data_dir: data.path().to_owned(),
            found: placement.find()?,
            is_writable: true,
        };
        for Directory { handle, path, .. } in &store.found.usable {
            let private = handle.set_permissions(Permissions::from_mode(0o700));
            private.map_err(io_context("set the mode of", path))?;
        }
        migration::finish_restore(&store.found, data)?;
        placement.establish(&store.found.usable, daemon_dir)?;
        store.found = placement.find()?;
        Ok(store)
    }

    fn current(&self) -> Result<&Directory, Error> {
        let missing =
            || io_context("find the copies of", &self.data_dir)(io::ErrorKind::NotFound.into());
        self.found.usable.first().ok_or_else(missing)
    }

    fn roots(&self) -> impl Iterator<Item = PathBuf> {
        self.found.usable.iter().map(|it| path_of(&it.handle))
    }

    /// Returns a path that leads to the store, in this process and in a child that it starts there.
    pub fn root(&self) -> Result<PathBuf, Error> {
        Ok(path_of(&self.current()?.handle))
    }

    /// Opens the directory that holds the store, and those of the other nodes on this disk.
    pub(crate) fn open_parent(&self) -> Result<File, Error> {
        let Directory { parent, path, .. } = self.current()?;
        open_directory(&path_of(parent)).map_err(io_context("open", files::parent(path)))
    }

    pub fn is_in_data_dir(&self) -> bool {
        self.found.usable.iter().any(|it| it.is_inside)
    }

    /// Names the stores that are set aside, and a new one in the data directory.
    pub fn notes(&self) -> Result<Vec<StoreNote>, Error> {
        let current = self.current()?;
        let is_new = current.is_inside && self.list()?.is_empty();
        let mut notes = Vec::from_iter(is_new.then(|| StoreNote::Inside(current.path.clone())));
        notes.extend(self.found.exposed.iter().cloned().map(StoreNote::Exposed));
        notes.extend(self.found.orphaned.iter().cloned().map(StoreNote::Orphaned));
        Ok(notes)
    }

    /// Names a store that another user can write to, if it has a `--back-up-data` copy of `binary`.
    pub fn exposed_copy_of(&self, binary: Digest) -> Option<StoreNote> {
        let is_copy = |entry: fs::DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            name.starts_with("p-") && name.ends_with(&binary.to_string())
        };
        let has_copy =
            |path: &&PathBuf| fs::read_dir(path).is_ok_and(|it| it.flatten().any(is_copy));
        let store = self.found.exposed.iter().find(has_copy)?;
        Some(StoreNote::Exposed(store.clone()))
    }

    /// Whether `create` has an interrupted restore to finish.
    pub fn has_unfinished_restore(&self) -> bool {
        migration::unfinished_restore(&self.found).is_some()
    }

    /// Lists the copies, oldest first.
    pub fn list(&self) -> Result<Vec<CopyInfo>, Error> {
        let mut copies = Vec::new();
        for root in self.roots() {
            for path in files::entries(&root)? {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let id = name.parse().ok().filter(|_| name != SCRATCH);
                match id.map(|id| describe(id, &path)) {
                    // Another process deleted it.
                    Some(Err(error)) if error.is_not_found() => {}
                    copy => copies.extend(copy.transpose().map_err(|it| self.named(it))?),
                }
            }
        }
        copies.sort_by_key(CopyInfo::age_order);
        // A store that was moving may have been found twice.
        copies.dedup();
        Ok(copies)
    }

    /// Returns `None` only if the copy is known to be missing.
    pub(super) fn find(&self, id: &CopyId) -> Result<Option<PathBuf>, Error> {
        for path in self.roots().map(|root| root.join(id.as_str())) {
            let exists = path.try_exists().map_err(io_context("read", &path));
            if exists.map_err(|error| self.named(error))? && id.as_str() != SCRATCH {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    pub fn files_of(&self, id: &CopyId) -> Result<SavedFiles, Error> {
        let directory = self.find(id)?.ok_or_else(|| self.not_found(id))?;
        let manifest: Option<Manifest> = json_file::read(&directory.join(MANIFEST))?;
        // A converted model or an archive goes wherever the live links lead.
        let manifest =
            manifest.filter(|it| !matches!(it.kind, CopyKind::Converted | CopyKind::Archive));
        let links = manifest.map(|manifest| manifest.links);
        Ok(SavedFiles { directory, links })
    }

    /// Copies the data of a stopped database, unless a copy with this ID exists. The copy is
    /// discarded unless `is_wanted` still holds when it is complete.
    pub fn save(
        &self,
        data: &DataDir,
        id: &CopyId,
        (kind, binary): (CopyKind, Option<Digest>),
        is_wanted: impl Fn() -> bool,
    ) -> Result<(), Error> {
        if self.find(id)?.is_some() {
            return Ok(());
        }
        self.with_scratch(|scratch| {
            let copied = data.copy_to(scratch)?;
            let fail = |why: &str| Err(io_context("copy", data.path())(io::Error::other(why)));
            if let Some(file) = copied.torn.first() {
                return fail(&format!("{} is still being written", file.display()));
            } else if !is_wanted() {
                return fail("the copy was cancelled");
            }
            let manifest = Manifest {
                kind,
                binary,
                bytes: copied.bytes,
                links: copied.links,
            };
            self.commit(data, scratch, id, &manifest)
        })
    }

    /// Turns the directory `filled` into the copy `id`, durably.
    pub(super) fn commit(
        &self,
        data: &DataDir,
        filled: &Path,
        id: &CopyId,
        manifest: &Manifest,
    ) -> Result<(), Error> {
        json_file::write(&filled.join(MANIFEST), manifest)?;
        rustix::fs::syncfs(&data.handle).map_err(errno_context("sync", filled))?;
        files::rename_durably(filled, &self.root()?.join(id.as_str()))
    }

    /// Creates an empty scratch directory that belongs to this process's user.
    pub fn empty_scratch(&self) -> Result<DataDir, Error> {
        self.with_scratch(|scratch| {
            fs::create_dir(scratch).map_err(io_context("create", scratch))?;
            DataDir::open(scratch, None)
        })
    }

    /// Makes a copy whose only entry, `directory`, is the scratch directory's export. Returns its
    /// size. No trial may be running.
    pub fn save_export(&self, data: &DataDir, id: &CopyId, directory: &str) -> Result<u64, Error> {
        let root = self.root()?;
        let copy = root.join(EXPORT);
        let save = || {
            fs::create_dir(&copy).map_err(io_context("create", &copy))?;
            files::rename_durably(&root.join(SCRATCH).join(EXPORT), &copy.join(directory))?;
            let manifest = Manifest {
                kind: CopyKind::Converted,
                binary: None,
                bytes: size(&copy).map_err(io_context("read", &copy))?,
                links: Links::new(),
            };
            self.commit(data, &copy, id, &manifest)?;
            Ok(manifest.bytes)
        };
        save().map_err(|error| self.named(error))
    }

    /// Fills the scratch directory from the live data or from a copy, and gives it to the database's
    /// user.
    pub fn fill_scratch(&self, data: &DataDir, copy: Option<&CopyId>) -> Result<Copied, Error> {
        self.with_scratch(|scratch| {
            let copied = match copy {
                Some(id) => {
                    let saved = self.files_of(id)?.directory;
                    duplicate(&saved, Path::new(""), scratch, &data.own_files)
                        .map_err(io_context("copy", &saved))?;
                    Copied::default()
                }
                None => data.copy_to(scratch)?,
            };
            if let Some(owner) = &data.owner {
                give_to(owner.user, scratch).map_err(io_context("set the owner of", scratch))?;
            }
            Ok(copied)
        })
    }

    /// Adds a live entry that copies omit to the filled scratch directory, if the entry exists.
    pub fn add_to_scratch(&self, data: &DataDir, entry: &Path) -> Result<(), Error> {
        let target = self.root()?.join(SCRATCH).join(entry);
        let copied = data.copy_entry(entry, &target, &mut Copied::default());
        copied.map_err(|error| self.named(error))?;
        match &data.owner {
            Some(owner) if target.exists() => give_to(owner.user, &target)
                .map_err(|error| self.named(io_context("set the owner of", &target)(error))),
            Some(_) | None => Ok(()),
        }
    }

    /// Runs `fill` with the path of a scratch directory that does not exist yet, and leaves nothing
    /// behind if it fails.
    pub(super) fn with_scratch<T>(
        &self,
        fill: impl FnOnce(&Path) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.remove_scratch()?;
        let result = fill(&self.root()?.join(SCRATCH));
        if result.is_err() {
            self.remove_scratch()?;
        }
        result.map_err(|error| self.named(error))
    }

    pub fn remove_scratch(&self) -> Result<(), Error> {
        let leftovers = |root: PathBuf| [root.join(SCRATCH), root.join(EXPORT)];
        for path in self.roots().flat_map(leftovers) {
            remove(&path).map_err(|error| self.named(io_context("remove", &path)(error)))?;
        }
        Ok(())
    }

    /// Deletes a copy. It is renamed first, so that a crash cannot leave a part of it listed.
    pub fn delete(&self, id: &CopyId) -> Result<(), Error> {
        if let Some(path) = self.find(id)? {
            self.with_scratch(|_| files::rename_durably(&path, &path.with_file_name(SCRATCH)))?;
        }
        self.remove_scratch()
    }

    fn not_found(&self, id: &CopyId) -> Error {
        let mut exposed = self.found.exposed.iter();
        // A store that this user cannot enter may have the copy too.
        let store = exposed.find(|it| {
            let entry = fs::symlink_metadata(it.join(id.as_str()));
            !entry.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        });
        io_context("find copy", Path::new(id.as_str()))(match store {
            Some(path) => io::Error::new(io::ErrorKind::NotFound, StoreNote::Exposed(path.clone())),
            None => io::ErrorKind::NotFound.into(),
        })
    }

    /// Replaces the handle's path in an error with the one that an operator knows.
    pub(super) fn named(&self, mut error: Error) -> Error {
        for Directory { handle, path, .. } in &self.found.usable {
            if let Ok(rest) = error.path.strip_prefix(path_of(handle)) {
                error.path = path.join(rest);
            }
        }
        error
    }
}

fn describe(id: CopyId, path: &Path) -> Result<CopyInfo, Error> {
    let metadata = fs::symlink_metadata(path).map_err(io_context("read", path))?;
    let (kind, binary, bytes) = match json_file::read::<Manifest>(&path.join(MANIFEST))? {
        Some(manifest) => (manifest.kind, manifest.binary, manifest.bytes),
        None => {
            let (kind, binary) = migration::describe_by_name(&id);
            (kind, binary, size(path).map_err(io_context("read", path))?)
        }
    };
    // The manifest is written last, and nothing changes the directory afterwards.
    let modified_ms = metadata.mtime() * 1000 + metadata.mtime_nsec() / 1_000_000;
    Ok(CopyInfo {
        id,
        kind,
        binary,
        created_unix_ms: modified_ms.try_into().unwrap_or(0),
        bytes,
    })
}

fn size(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.len());
    }
    fs::read_dir(path)?.map(|entry| size(&entry?.path())).sum()
}

/// Copies `entry` from one directory of the store to another, and follows no link.
fn duplicate(source: &Path, entry: &Path, target: &Path, omitted: &OwnFiles) -> io::Result<()> {
    let (from, to) = (source.join(entry), target.join(entry));
    let metadata = fs::symlink_metadata(&from)?;
    if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)
    } else if metadata.is_dir() {
        fs::create_dir(&to)?;
        for entry in data_entries(&from, entry)? {
            if !omitted.contains(&entry) {
                duplicate(source, &entry, target, omitted)?;
            }
        }
        copy_attributes(&open_directory(&from)?, &open_directory(&to)?)
    } else if metadata.is_file() {
        let (from, to) = (File::open(from)?, File::create_new(to)?);
        copy_contents(&from, &to)?;
        copy_attributes(&from, &to)
    } else {
        Ok(())
    }
}

fn give_to(user: u32, path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give_to(user, &entry?.path()))?;
    }
    lchown(path, Some(user), None)
}
