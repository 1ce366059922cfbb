//! Compares the data directory with a copy, and makes chosen parts of it equal to that copy.
//!
//! A restore rewrites only what differs, so it can be repeated after a crash. It removes a file
//! before it writes the replacement, so it needs no more space than the restored data. All
//! functions here block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{Error, errno_context, io_context};
use aegis_updates_host_os::{as_user, copy_contents};

use super::data_dir::{
    DataDir, Links, check_depth, copy_attributes, data_entries, is_absent, open_directory,
};

const CHUNK_BYTES: u64 = 256 << 10;

/// The files of a copy. Only this process's user can reach them.
pub struct SavedFiles {
    pub directory: PathBuf,
    /// `None` for a copy that did not record its links. The links that exist now are then kept.
    pub links: Option<Links>,
}

/// What it takes to make a live path equal to the copy. The walk derives it from what it has read on
/// both sides, and fails if it cannot list a directory or tell an entry's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Writes the copy's version, in place of any live file or link.
    Write,
    /// Removes a file or link that the copy lacks.
    RemoveFile,
    /// Removes a directory, or a link to one, where the copy has a file, a link or nothing.
    RemoveDirectory,
}

/// Selects the changes to make.
type Selector<'a> = &'a dyn Fn(&Path, Change) -> bool;

struct Walk<'a> {
    live: &'a DataDir,
    saved: &'a SavedFiles,
    restores: Selector<'a>,
    differences: Vec<PathBuf>,
    /// The devices that were written to, each with a handle for syncing it.
    written: BTreeMap<u64, File>,
}

impl DataDir {
    /// Returns the paths at which the data differs from the copy.
    pub fn differences(&self, saved: &SavedFiles) -> Result<Vec<PathBuf>, Error> {
        self.walk(saved, &|_, _| false)
    }

    /// Makes the paths that `restores` selects equal to those in the copy, durably.
    pub fn restore(&self, saved: &SavedFiles, restores: Selector<'_>) -> Result<(), Error> {
        self.walk(saved, restores)?;
        rustix::fs::syncfs(&self.handle).map_err(errno_context("sync", self.path()))
    }

    fn walk(&self, saved: &SavedFiles, restores: Selector<'_>) -> Result<Vec<PathBuf>, Error> {
        let mut walk = Walk {
            live: self,
            saved,
            restores,
            differences: Vec::new(),
            written: BTreeMap::new(),
        };
        // A missing copy fails here. It would otherwise look empty, and the data would be removed.
        walk.visit_children(Path::new(""), true, true)?;
        for file in walk.written.values() {
            rustix::fs::syncfs(file).map_err(errno_context("sync", self.path()))?;
        }
        Ok(walk.differences)
    }
}

impl Walk<'_> {
    /// Records a difference, and returns whether to make the change that ends it.
    fn differs(&mut self, entry: &Path, change: Change) -> bool {
        self.differences.push(entry.to_owned());
        (self.restores)(entry, change)
    }

    /// Returns the change that puts a saved file or link at `entry`.
    fn change_to_file(&self, entry: &Path) -> Result<Change, Error> {
        match self.live.inspect(entry)? {
            Some(live) if live.is_dir() => Ok(Change::RemoveDirectory),
            Some(_) | None => Ok(Change::Write),
        }
    }

    fn visit_children(&mut self, entry: &Path, is_saved: bool, is_live: bool) -> Result<(), Error> {
        let path = self.saved.directory.join(entry);
        check_depth(entry).map_err(io_context("list", &self.live.path().join(entry)))?;
        let mut saved = BTreeSet::new();
        if is_saved {
            saved = data_entries(&path, entry).map_err(io_context("list", &path))?;
            saved.retain(|entry| !self.live.own_files.contains(entry));
        }
        // Surplus entries come first, which frees their space.
        if is_live {
            for surplus in self.live.list(entry)?.difference(&saved) {
                self.visit_surplus(surplus)?;
            }
        }
        saved.iter().try_for_each(|entry| self.visit_saved(entry))
    }

    /// Handles an entry that the copy lacks. A link is removed without touching its target.
    fn visit_surplus(&mut self, entry: &Path) -> Result<(), Error> {
        let is_link = self.live.link_target(entry)?.is_some();
        let change = match self.live.inspect(entry)? {
            Some(metadata) if metadata.is_dir() && !is_link => {
                self.visit_children(entry, false, true)?;
                if (self.restores)(entry, Change::RemoveDirectory) {
                    // It may be a mount point, or hold another user's files.
                    let _ = self.live.run("remove", entry, |path| fs::remove_dir(path));
                }
                return Ok(());
            }
            None if !is_link => return Ok(()),
            Some(target) if target.is_dir() => Change::RemoveDirectory,
            Some(_) | None => Change::RemoveFile,
        };
        if self.differs(entry, change) {
            self.live.run("remove", entry, remove)?;
        }
        Ok(())
    }

    fn visit_saved(&mut self, entry: &Path) -> Result<(), Error> {
        let path = self.saved.directory.join(entry);
        let saved = fs::symlink_metadata(&path).map_err(io_context("read", &path))?;
        // A link is followed only if the copy followed the same one. Any other leads to files that
        // were never saved.
        let live_link = self.live.link_target(entry)?;
        let link = match &self.saved.links {
            _ if saved.is_symlink() => {
                Some(fs::read_link(&path).map_err(io_context("read", &path))?)
            }
            Some(links) => links.get(entry).cloned(),
            None if self.live.inspect(entry)?.is_some() => live_link.clone(),
            None => None,
        };
        if link != live_link {
            let change = match saved.is_dir() {
                true => Change::Write,
                false => self.change_to_file(entry)?,
            };
            if !self.differs(entry, change) {
                return Ok(());
            }
            self.live.run("replace", entry, |path| {
                remove(path)?;
                link.as_ref().map_or(Ok(()), |link| symlink(link, path))
            })?;
        }
        let live = self.live.inspect(entry)?;
        if saved.is_dir() {
            self.visit_directory(entry, live.is_some_and(|it| it.is_dir()), link.is_some())
        } else if saved.is_file() {
            self.visit_file(entry, live.is_some(), link.is_some())
        } else {
            Ok(())
        }
    }

    fn visit_directory(&mut self, entry: &Path, is_live: bool, is_link: bool) -> Result<(), Error> {
        let saved = &self.saved.directory.join(entry);
        let creates = !is_live && self.differs(entry, Change::Write);
        if creates {
            let source = open_directory(saved).map_err(io_context("open", saved))?;
            self.live.run("create", entry, |path| {
                let path = resolve(path, is_link)?;
                remove(&path)?;
                fs::create_dir_all(&path)?;
                copy_attributes(&source, &open_directory(&path)?)
            })?;
        }
        self.visit_children(entry, true, is_live || creates)
    }

    fn visit_file(&mut self, entry: &Path, is_live: bool, is_link: bool) -> Result<(), Error> {
        let saved = &self.saved.directory.join(entry);
        let open_saved = || File::open(saved).map_err(io_context("open", saved));
        // A live file that cannot be opened, for example after a change of its mode, differs.
        let is_equal = if is_live && let Ok(live) = self.live.open_file(entry) {
            has_equal_content(open_saved()?, live).map_err(io_context("compare", saved))?
        } else {
            false
        };
        if is_equal || !self.differs(entry, self.change_to_file(entry)?) {
            return Ok(());
        }
        let target = self.live.run("create", entry, |path| {
            let path = resolve(path, is_link)?;
            remove(&path)?;
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            File::create_new(path)
        })?;
        let source = open_saved()?;
        // Written as the user too, so that quotas and the blocks reserved for root apply.
        let device = as_user(self.live.owner.as_ref(), || {
            copy_contents(&source, &target)?;
            copy_attributes(&source, &target)?;
            Ok(target.metadata()?.dev())
        });
        let device = device.map_err(io_context("restore", &self.live.path().join(entry)))?;
        self.written.entry(device).or_insert(target);
        Ok(())
    }
}

/// Returns the path of the link's target, which need not exist, or `path` itself.
fn resolve(path: &Path, is_link: bool) -> io::Result<PathBuf> {
    match path.parent().filter(|_| is_link) {
        Some(parent) => Ok(parent.join(fs::read_link(path)?)),
        None => Ok(path.to_owned()),
    }
}

/// Removes a file, a link or a tree, and follows no link.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if is_absent(&error) => Ok(()),
        Err(error) => Err(error),
    }
}

fn has_equal_content(first: File, second: File) -> io::Result<bool> {
    if first.metadata()?.len() != second.metadata()?.len() {
        return Ok(false);
    }
    let mut chunks = [Vec::new(), Vec::new()];
    loop {
        for (file, chunk) in [&first, &second].into_iter().zip(&mut chunks) {
            chunk.clear();
            file.take(CHUNK_BYTES).read_to_end(chunk)?;
        }
        if chunks[0] != chunks[1] || chunks[0].is_empty() {
            return Ok(chunks[0] == chunks[1]);
        }
    }
}
