//! The directory that holds the copies. It is inside the data directory, so that reflinks work, and
//! only this process's user can enter it. All functions here block.
//!
//! ```text
//! DATA_DIR/.aegis-updates-copies/
//!     ID/        a complete copy, with a manifest. It is never changed
//!     scratch/   the copy for a trial, or one that is being made or deleted
//! ```
//!
//! Copies of stored format 2 have no manifest, so their names describe them. Those of
//! `--back-up-data` are in `DATA_DIR/.aegis-updates/`.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::data::copy::{CopyId, CopyInfo, CopyKind};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::data_dir::{
    Copied, DataDir, Links, copy_attributes, data_entries, open_directory, path_of,
};
use super::restore::{SavedFiles, remove};
use crate::binary::install::copy::copy_contents;
use crate::storage::files::{self, Error, errno_context, io_context};
use crate::storage::json_file;

const DIRECTORY: &str = ".aegis-updates-copies";
const FORMAT_2_DIRECTORY: &str = ".aegis-updates";
/// In that directory, a copy whose files were being moved back into place.
const FORMAT_2_RESTORING: &str = "going-back";
const MANIFEST: &str = ".aegis-updates-copy.json";
pub const SCRATCH: &str = "scratch";
/// In the scratch directory, the files of a converted model. In the store, the copy that is being
/// made of them.
pub const EXPORT: &str = ".aegis-updates-export";

#[derive(Serialize, Deserialize)]
struct Manifest {
    kind: CopyKind,
    binary: Option<Digest>,
    bytes: u64,
    links: Links,
}

/// The copies of one data directory. They are reached through open handles, because the database's
/// user can rename or replace their directory at any time.
pub struct Store {
    data_dir: PathBuf,
    current: Option<File>,
    format_2: Option<File>,
}

impl Store {
    /// Opens the store for listing. It does not have to exist.
    pub fn open(data_dir: &Path) -> Result<Self, Error> {
        let parent = open_directory(data_dir).map_err(io_context("open", data_dir))?;
        Self::open_in(&parent, data_dir)
    }

    /// Opens the store for changes, and creates it if necessary.
    pub fn create(data: &DataDir) -> Result<Self, Error> {
        let path = data.path().join(DIRECTORY);
        match rustix::fs::mkdirat(data.handle(), DIRECTORY, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(errno) => return Err(errno_context("create", &path)(errno)),
        }
        let store = Self::open_in(data.handle(), data.path())?;
        for directory in store.current.iter().chain(&store.format_2) {
            let private = directory.set_permissions(Permissions::from_mode(0o700));
            private.map_err(io_context("set the mode of", &path))?;
        }
        store.finish_format_2_restore(data)?;
        Ok(store)
    }

    fn open_in(parent: &File, data_dir: &Path) -> Result<Self, Error> {
        let open = |name: &str| {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let directory = match rustix::fs::openat(parent, name, flags, Mode::empty()) {
                Ok(directory) => File::from(directory),
                Err(Errno::NOENT) => return Ok(None),
                Err(errno) => return Err(errno.into()),
            };
            let (owner, own_user) = (directory.metadata()?.uid(), rustix::process::geteuid());
            if owner == own_user.as_raw() {
                return Ok(Some(directory));
            }
            Err(io::Error::other(format!(
                "it belongs to user {owner}. If you changed its owner, give it back to user {}; otherwise delete it",
                own_user.as_raw()
            )))
        };
        let open = |name| open(name).map_err(io_context("open", &data_dir.join(name)));
        Ok(Self {
            data_dir: data_dir.to_owned(),
            current: open(DIRECTORY)?,
            format_2: open(FORMAT_2_DIRECTORY)?,
        })
    }

    /// Returns a path that leads to the store, in this process and in a child that it starts there.
    pub fn root(&self) -> Result<PathBuf, Error> {
        let root = self.current.as_ref().map(path_of);
        root.ok_or_else(|| self.not_found(""))
    }

    /// Whether `create` has a restore of stored format 2 to finish.
    pub fn has_unfinished_restore(&self) -> bool {
        let directory = self.format_2.as_ref().map(path_of);
        directory.is_some_and(|directory| directory.join(FORMAT_2_RESTORING).exists())
    }

    fn finish_format_2_restore(&self, data: &DataDir) -> Result<(), Error> {
        let Some(directory) = self
            .format_2
            .as_ref()
            .filter(|_| self.has_unfinished_restore())
        else {
            return Ok(());
        };
        let restoring = path_of(directory).join(FORMAT_2_RESTORING);
        for entry in files::entries(&restoring)? {
            let name = entry.file_name().unwrap_or_default();
            files::rename_durably(&entry, &path_of(data.handle()).join(name))?;
        }
        fs::remove_dir(&restoring).map_err(io_context("remove", &restoring))
    }

    /// Lists the copies, oldest first.
    pub fn list(&self) -> Result<Vec<CopyInfo>, Error> {
        let mut copies = Vec::new();
        for directory in self.current.iter().chain(&self.format_2) {
            for path in files::entries(&path_of(directory))? {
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
        Ok(copies)
    }

    fn find(&self, id: &CopyId) -> Option<PathBuf> {
        let directories = self.current.iter().chain(&self.format_2);
        let mut paths = directories.map(|directory| path_of(directory).join(id.as_str()));
        paths.find(|path| path.exists() && id.as_str() != SCRATCH)
    }

    pub fn files_of(&self, id: &CopyId) -> Result<SavedFiles, Error> {
        let directory = self.find(id).ok_or_else(|| self.not_found(id.as_str()))?;
        let manifest: Option<Manifest> = json_file::read(&directory.join(MANIFEST))?;
        // A converted model goes wherever the live links lead.
        let manifest = manifest.filter(|it| it.kind != CopyKind::Converted);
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
        if self.find(id).is_some() {
            return Ok(());
        }
        self.with_scratch(|scratch| {
            let copied = data.copy_to(scratch)?;
            let problem = match copied.torn.first() {
                Some(file) => Some(format!("{} is still being written", file.display())),
                None => (!is_wanted()).then(|| "the copy was cancelled".to_owned()),
            };
            if let Some(problem) = problem {
                return Err(io_context("copy", data.path())(io::Error::other(problem)));
            }
            let manifest = Manifest {
                kind,
                binary,
                bytes: copied.bytes,
                links: copied.links,
            };
            json_file::write(&scratch.join(MANIFEST), &manifest)?;
            rustix::fs::syncfs(data.handle()).map_err(errno_context("sync", scratch))?;
            files::rename_durably(scratch, &self.root()?.join(id.as_str()))
        })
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
            json_file::write(&copy.join(MANIFEST), &manifest)?;
            rustix::fs::syncfs(data.handle()).map_err(errno_context("sync", &copy))?;
            files::rename_durably(&copy, &root.join(id.as_str()))?;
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
                    duplicate(&saved, Path::new(""), scratch)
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

    /// Runs `fill` with the path of a scratch directory that does not exist yet, and leaves nothing
    /// behind if it fails.
    fn with_scratch<T>(&self, fill: impl FnOnce(&Path) -> Result<T, Error>) -> Result<T, Error> {
        self.remove_scratch()?;
        let result = fill(&self.root()?.join(SCRATCH));
        if result.is_err() {
            self.remove_scratch()?;
        }
        result.map_err(|error| self.named(error))
    }

    pub fn remove_scratch(&self) -> Result<(), Error> {
        for name in [SCRATCH, EXPORT] {
            let path = self.root()?.join(name);
            remove(&path).map_err(|error| self.named(io_context("remove", &path)(error)))?;
        }
        Ok(())
    }

    /// Deletes a copy. It is renamed first, so that a crash cannot leave a part of it listed.
    pub fn delete(&self, id: &CopyId) -> Result<(), Error> {
        if let Some(path) = self.find(id) {
            self.with_scratch(|scratch| files::rename_durably(&path, scratch))?;
        }
        self.remove_scratch()
    }

    fn not_found(&self, name: &str) -> Error {
        let path = self.data_dir.join(DIRECTORY).join(name);
        io_context("find", &path)(io::ErrorKind::NotFound.into())
    }

    /// Replaces the handle's path in an error with the one that an operator knows.
    fn named(&self, mut error: Error) -> Error {
        for (handle, name) in [
            (&self.current, DIRECTORY),
            (&self.format_2, FORMAT_2_DIRECTORY),
        ] {
            if let Some(Ok(rest)) = handle
                .as_ref()
                .map(|it| error.path.strip_prefix(path_of(it)))
            {
                error.path = self.data_dir.join(name).join(rest);
            }
        }
        error
    }
}

fn describe(id: CopyId, path: &Path) -> Result<CopyInfo, Error> {
    let metadata = fs::symlink_metadata(path).map_err(io_context("read", path))?;
    let (kind, binary, bytes) = match json_file::read(&path.join(MANIFEST))? {
        Some(Manifest {
            kind,
            binary,
            bytes,
            ..
        }) => (kind, binary, bytes),
        // The names are `DIGEST`, `PLAN-DIGEST`, or a word for files that a rollback replaced.
        None => {
            let name = id.as_str();
            let binary = name.rsplit('-').next().and_then(|it| it.parse().ok());
            let kind = match binary {
                Some(_) if name.contains('-') => CopyKind::WholeDirectory,
                Some(_) => CopyKind::BeforeUpdate,
                None => CopyKind::Replaced,
            };
            (kind, binary, size(path).map_err(io_context("read", path))?)
        }
    };
    // The manifest is written last, and nothing changes the directory afterwards.
    Ok(CopyInfo {
        id,
        kind,
        binary,
        created_unix_ms: (metadata.mtime() * 1000 + metadata.mtime_nsec() / 1_000_000)
            .try_into()
            .unwrap_or(0),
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
fn duplicate(source: &Path, entry: &Path, target: &Path) -> io::Result<()> {
    let (from, to) = (source.join(entry), target.join(entry));
    let metadata = fs::symlink_metadata(&from)?;
    if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)
    } else if metadata.is_dir() {
        fs::create_dir(&to)?;
        for entry in data_entries(&from, entry)? {
            duplicate(source, &entry, target)?;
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
