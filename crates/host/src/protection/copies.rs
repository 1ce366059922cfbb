//! Creates, restores and removes copies of the database's data directory, which are used to test a
//! new binary and to restore data in a rollback. They are kept inside that directory, so that
//! reflinks work. All functions here block.
//!
//! ```text
//! DATA_DIR/.aegis-updates-copies/
//!     DIGEST/    the data as binary DIGEST left it before an update
//!     newer/     the data as it was before the last rollback
//!     scratch/   the copy for a rehearsal (a sandboxed test run), or an incomplete copy
//! ```

use std::fs::{self, DirBuilder, File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use serde::{Deserialize, Serialize};

use super::describe;
use crate::binary::install::copy;
use crate::binary::require_space;
use crate::copies::{DataDir, SavedFiles};
use crate::data::COPIES;
use crate::files::{Error, io_context};
use crate::{data, files};

pub const DIRECTORY: &str = COPIES;
pub const NEWER: &str = "newer";
const SCRATCH: &str = "scratch";
/// A file inside each copy that identifies the restart for which it was made.
const ID_FILE: &str = ".aegis-updates-id";
/// How often to try copying a file that changes while it is read.
const COPY_ATTEMPTS: usize = 5;
/// The deepest directory level that is copied. It stops a cycle of symbolic links.
const DEPTH_MAX: usize = 32;
/// Left free for the live database's own writes.
const RESERVE_BYTES: u64 = 64 << 20;

/// A job that saves the data of a stopped database, and then restores files from an earlier copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Save {
    pub data_dir: PathBuf,
    /// The name of the new copy: a binary's digest, or `NEWER`.
    pub name: String,
    /// Identifies the restart. If the copy already has this ID, a repeated job does not replace it,
    /// because the first attempt's restore may have changed the data.
    pub id: String,
    /// The binaries whose copies are kept. The copies of all others are deleted.
    pub keep: Vec<Digest>,
    pub restore: Restore,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restore {
    /// The binary whose copy is restored.
    pub from: Digest,
    /// The paths to restore, relative to the data directory. If empty, nothing is restored.
    pub files: Vec<String>,
}

impl Save {
    pub fn run(&self) -> Result<(), String> {
        let root = root(&self.data_dir)?;
        let target = root.join(&self.name);
        // Unless an earlier attempt made this copy, delete the outdated copies and make it.
        if fs::read_to_string(target.join(ID_FILE)).ok().as_ref() != Some(&self.id) {
            let is_kept = |path: &PathBuf| {
                path.ends_with(NEWER)
                    || self
                        .keep
                        .iter()
                        .any(|binary| path.ends_with(binary.to_string()))
            };
            for outdated in files::entries(&root)
                .map_err(describe)?
                .iter()
                .filter(|path| !is_kept(path))
            {
                remove(outdated).map_err(describe)?;
            }
            let (scratch, _) = copy_to_scratch(&self.data_dir, &self.data_dir)?;
            self.commit(&scratch, &target).map_err(describe)?;
        }
        self.restore(&root.join(self.restore.from.to_string()))
            .map_err(describe)
    }

    /// Marks the scratch copy with this job's ID, syncs it and renames it to `target`.
    fn commit(&self, scratch: &Path, target: &Path) -> Result<(), Error> {
        files::write_durably(&scratch.join(ID_FILE), self.id.as_bytes(), 0o600)?;
        sync_file_system(scratch)?;
        remove(target)?;
        files::rename_durably(scratch, target)
    }

    /// Replaces the live files that this job lists with those in `copy`.
    fn restore(&self, copy: &Path) -> Result<(), Error> {
        let saved = SavedFiles {
            directory: copy.to_owned(),
            links: None,
        };
        let files = &self.restore.files;
        if files.is_empty() {
            return Ok(());
        }
        let is_listed = |path: &Path| files.iter().any(|file| path.starts_with(file));
        DataDir::open(&self.data_dir, None)?.restore(&saved, &is_listed)
    }
}

pub fn scratch(data_dir: &Path) -> PathBuf {
    data_dir.join(DIRECTORY).join(SCRATCH)
}

pub fn remove_scratch(data_dir: &Path) -> Result<(), String> {
    remove(&root(data_dir)?.join(SCRATCH)).map_err(describe)
}

/// Copies `source` to the scratch directory. Also returns the files that never stopped changing.
pub fn copy_to_scratch(source: &Path, data_dir: &Path) -> Result<(PathBuf, Vec<PathBuf>), String> {
    remove_scratch(data_dir)?;
    check_disk_space(source, data_dir)?;
    let scratch = scratch(data_dir);
    let entries = data_entries(source).map_err(describe)?;
    let mut torn = Vec::new();
    let mut copy_all = || {
        if source == data_dir {
            let copied = DataDir::open(source, None)?.copy_to(&scratch)?;
            torn.extend(copied.torn.iter().map(|path| source.join(path)));
            let metadata = fs::metadata(source).map_err(io_context("read", source))?;
            return give_to_owner(&metadata, &scratch);
        }
        fs::create_dir(&scratch).map_err(io_context("create", &scratch))?;
        for entry in &entries {
            copy_tree(
                entry,
                &scratch.join(entry.file_name().unwrap_or_default()),
                0,
                &mut torn,
            )?;
        }
        copy_attributes(
            &fs::metadata(source).map_err(io_context("read", source))?,
            &scratch,
        )
    };
    if let Err(error) = copy_all() {
        remove_scratch(data_dir)?;
        return Err(describe(error));
    }
    Ok((scratch, torn))
}

/// Fails if a copy of `source` would not fit.
pub fn check_disk_space(source: &Path, data_dir: &Path) -> Result<(), String> {
    let root = root(data_dir)?;
    if data::supports_reflinks(&root) {
        return Ok(());
    }
    let needed = data_bytes(source).saturating_add(RESERVE_BYTES);
    // The 8 inodes cover the copy's directories and a small margin.
    require_space(&root, needed, 8).map_err(|error| format!("the data cannot be copied: {error}"))
}

/// Returns the size of the data, without backups and copies.
pub fn data_bytes(source: &Path) -> u64 {
    data_entries(source)
        .unwrap_or_default()
        .iter()
        .map(|entry| size(entry, 0))
        .sum()
}

/// Creates and returns the directory of the copies. Rejects anything else at that path, such as a
/// symbolic link that the database's user created.
fn root(data_dir: &Path) -> Result<PathBuf, String> {
    let root = data_dir.join(DIRECTORY);
    match DirBuilder::new().mode(0o700).create(&root) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(describe(io_context("create", &root)(error)))
        }
        _ if fs::symlink_metadata(&root).is_ok_and(|metadata| metadata.is_dir()) => Ok(root),
        _ => Err(format!("{} is not a directory", root.display())),
    }
}

/// Lists the directory, without the database's own backups, `lost+found` and this tool's files.
fn data_entries(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut entries = files::entries(directory)?;
    entries.retain(|entry| {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        !(name == "backups" || name == "lost+found" || name.starts_with(".aegis-updates"))
    });
    Ok(entries)
}

/// Returns the disk usage of `path` in bytes, following symbolic links. Anything unreadable counts
/// as 0.
fn size(path: &Path, depth: usize) -> u64 {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() && depth < DEPTH_MAX => files::entries(path)
            .unwrap_or_default()
            .iter()
            .map(|entry| size(entry, depth + 1))
            .sum(),
        Ok(metadata) => metadata.blocks().saturating_mul(512),
        Err(_) => 0,
    }
}

/// Copies a saved copy recursively, without its symbolic links.
fn copy_tree(from: &Path, to: &Path, depth: usize, torn: &mut Vec<PathBuf>) -> Result<(), Error> {
    let mut copy = || {
        let metadata = fs::symlink_metadata(from).map_err(io_context("read", from))?;
        if metadata.is_dir() {
            if depth >= DEPTH_MAX {
                return Err(io_context("copy", from)(std::io::Error::other(
                    "it is nested too deeply",
                )));
            }
            fs::create_dir_all(to).map_err(io_context("create", to))?;
            for entry in files::entries(from)? {
                copy_tree(
                    &entry,
                    &to.join(entry.file_name().unwrap_or_default()),
                    depth + 1,
                    torn,
                )?;
            }
        } else if !metadata.is_file() {
            return Ok(());
        } else if !copy_file(from, to)? {
            torn.push(from.to_owned());
        }
        copy_attributes(&metadata, to)
    };
    match copy() {
        // The running database deleted the file during the copy.
        Err(error) if error.is_not_found() && !from.exists() => Ok(()),
        result => result,
    }
}

/// Copies one file, and tries again if it changes meanwhile. Returns `false` if it changed during
/// every attempt.
fn copy_file(from: &Path, to: &Path) -> Result<bool, Error> {
    let length_and_mtime = |file: &File| {
        let metadata = file.metadata().map_err(io_context("read", from))?;
        Ok::<_, Error>((metadata.len(), metadata.mtime(), metadata.mtime_nsec()))
    };
    for _ in 0..COPY_ATTEMPTS {
        let source = File::open(from).map_err(io_context("open", from))?;
        let before = length_and_mtime(&source)?;
        let target = File::create(to).map_err(io_context("create", to))?;
        copy::copy_contents(&source, &target).map_err(io_context("copy to", to))?;
        if before.0 == 0 {
            // The length is 0. The Aegis database truncates a file before it rewrites it, so wait
            // to see whether the file grows.
            #[expect(
                clippy::disallowed_methods,
                reason = "the helper process has nothing else to do"
            )]
            std::thread::sleep(Duration::from_millis(10));
        }
        if length_and_mtime(&source)? == before {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Gives a tree to the owner of the data directory, without following links.
fn give_to_owner(data_dir: &Metadata, path: &Path) -> Result<(), Error> {
    if rustix::process::geteuid().is_root() && !path.is_symlink() {
        if path.is_dir() {
            let entries = files::entries(path)?;
            entries
                .iter()
                .try_for_each(|entry| give_to_owner(data_dir, entry))?;
        }
        chown(path, Some(data_dir.uid()), None).map_err(io_context("set the owner of", path))?;
    }
    Ok(())
}

fn copy_attributes(source_metadata: &Metadata, to: &Path) -> Result<(), Error> {
    if rustix::process::geteuid().is_root() {
        chown(to, Some(source_metadata.uid()), Some(source_metadata.gid()))
            .map_err(io_context("set the owner of", to))?;
    }
    fs::set_permissions(to, source_metadata.permissions())
        .map_err(io_context("set the mode of", to))
}

fn remove(path: &Path) -> Result<(), Error> {
    let removed = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    };
    removed.map_err(io_context("remove", path))
}

fn sync_file_system(path: &Path) -> Result<(), Error> {
    let file = File::open(path).map_err(io_context("open", path))?;
    rustix::fs::syncfs(file).map_err(files::errno_context("sync", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_restore_keeps_the_newer_files_and_other_models() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().to_owned();
        let write = |name: &str, text: &str| {
            fs::create_dir_all(data_dir.join(name).parent().unwrap()).unwrap();
            fs::write(data_dir.join(name), text).unwrap();
        };
        let read = |name: &str| fs::read_to_string(data_dir.join(name)).ok();
        let old = Digest::of(b"old");
        let save = |name: &str, id: &str, files: &[&str]| Save {
            data_dir: data_dir.clone(),
            name: name.to_owned(),
            id: id.to_owned(),
            keep: vec![old],
            restore: Restore {
                from: old,
                files: files.iter().map(ToString::to_string).collect(),
            },
        };
        // An update saves the old data, and then the new binary changes it.
        ["documents/a", "keys", "backups/b"]
            .iter()
            .for_each(|name| write(name, "old"));
        save(&old.to_string(), "1", &[]).run().unwrap();
        ["documents/a", "documents/b", "keys"]
            .iter()
            .for_each(|name| write(name, "new"));
        // A rollback restores only `documents`. Repeating it must not overwrite the `newer` copy.
        for _ in 0..2 {
            save(NEWER, "2", &["documents"]).run().unwrap();
            assert_eq!(
                (read("documents/a").unwrap(), read("documents/b")),
                ("old".to_owned(), None)
            );
            assert_eq!(read("keys").unwrap(), "new");
            assert_eq!(
                read(&format!("{DIRECTORY}/newer/documents/a")).unwrap(),
                "new"
            );
        }
        assert_eq!(read(&format!("{DIRECTORY}/newer/backups/b")), None);

        // If the copy is missing, the restore fails and leaves the live files alone.
        fs::remove_dir_all(data_dir.join(DIRECTORY).join(old.to_string())).unwrap();
        assert!(save(NEWER, "3", &["keys"]).run().is_err());
        assert_eq!(read("keys").unwrap(), "new");
    }

    #[test]
    fn scratch_copy_has_no_link_to_live_data() {
        let (data, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(other.path().join("a"), "live").unwrap();
        std::os::unix::fs::symlink(other.path(), data.path().join("documents")).unwrap();
        let (scratch, _) = copy_to_scratch(data.path(), data.path()).unwrap();
        fs::write(scratch.join("documents/a"), "rehearsed").unwrap();
        assert_eq!(fs::read_to_string(other.path().join("a")).unwrap(), "live");
    }
}
