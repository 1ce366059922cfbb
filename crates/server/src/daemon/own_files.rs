//! Tells the daemon's own files in `node.data_dir` from anything else, and deletes them.
//!
//! The directory can be a volume that also holds the database, so nothing in it is deleted
//! recursively. The names are those in `OWN_FILES` of the package's `postrm`, which describes their
//! syntax. That script holds the only list, because a purge runs after this program is gone.

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{files, guarded};

const POSTRM: &str = include_str!("../../../../deploy/debian/postrm");

/// `node.data_dir`, or one of the daemon's directories in it.
pub(crate) struct OwnDirectory {
    path: PathBuf,
    /// The start of its entries' names in the list. It is empty, or ends in a slash.
    prefix: String,
}

enum Entry {
    Directory(OwnDirectory),
    File(PathBuf),
    Foreign(PathBuf),
}

impl OwnDirectory {
    pub(crate) fn root(data_dir: &Path) -> Self {
        Self {
            path: data_dir.to_owned(),
            prefix: String::new(),
        }
    }

    #[must_use]
    pub(crate) fn join(&self, name: &str) -> Self {
        Self {
            path: self.path.join(name),
            prefix: format!("{}{name}/", self.prefix),
        }
    }

    /// Whether the directory has entries, none of which is the daemon's. Blocking.
    pub(crate) fn is_foreign(&self) -> bool {
        let entries = self.entries().unwrap_or_default();
        !entries.is_empty() && entries.iter().all(|it| matches!(it, Entry::Foreign(_)))
    }

    /// Deletes the daemon's files other than `kept`, and each directory that this empties. Returns
    /// the entries that remain. Blocking.
    pub(crate) fn remove(&self, kept: &[PathBuf]) -> Result<Vec<PathBuf>, files::Error> {
        let mut remaining = Vec::new();
        for entry in self.entries()? {
            match entry {
                Entry::Directory(directory) => remaining.extend(directory.remove(kept)?),
                Entry::File(path) if !is_among(&path, kept) => remove_file(&path)?,
                Entry::File(path) | Entry::Foreign(path) => remaining.push(path),
            }
        }
        if remaining.is_empty() && !is_among(&self.path, kept) {
            // This fails for a link or a mount point, which is the operator's.
            let _ = guarded::entry(&self.path).and_then(fs::remove_dir);
        }
        if remaining.is_empty() && self.path.exists() {
            remaining.push(self.path.clone());
        }
        Ok(remaining)
    }

    fn entries(&self) -> Result<Vec<Entry>, files::Error> {
        let mut paths = match files::entries(&self.path) {
            Err(error) if error.is_not_found() => Vec::new(),
            paths => paths?,
        };
        paths.sort();
        Ok(paths.into_iter().map(|it| self.classify(it)).collect())
    }

    /// A link to a directory counts as a directory, because the daemon has written through it.
    fn classify(&self, path: PathBuf) -> Entry {
        let Some(name) = path.file_name().and_then(|it| it.to_str()) else {
            return Entry::Foreign(path);
        };
        if path.is_dir() {
            let directory = self.join(name);
            return match is_listed(&directory.prefix) {
                true => Entry::Directory(directory),
                false => Entry::Foreign(path),
            };
        }
        let unfinished = name.strip_prefix('.');
        let unfinished = unfinished.and_then(|it| it.strip_suffix(".writing"));
        match is_listed(&format!("{}{}", self.prefix, unfinished.unwrap_or(name))) {
            true => Entry::File(path),
            false => Entry::Foreign(path),
        }
    }
}

fn remove_file(path: &Path) -> Result<(), files::Error> {
    let removed = guarded::entry(path).and_then(fs::remove_file);
    match removed.map_err(io_context("remove", path)) {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

fn is_among(path: &Path, others: &[PathBuf]) -> bool {
    let resolve = |it: &Path| it.canonicalize().ok();
    resolve(path).is_some_and(|path| others.iter().any(|it| resolve(it).as_ref() == Some(&path)))
}

fn is_listed(name: &str) -> bool {
    let lines = POSTRM.lines().skip_while(|line| *line != "OWN_FILES='");
    let mut patterns = lines.skip(1).take_while(|line| *line != "'");
    patterns.any(|pattern| matches(pattern, name))
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some(start) = pattern.find(['*', '<']) else {
        return pattern == name;
    };
    let (literal, pattern) = pattern.split_at(start);
    let Some(name) = name.strip_prefix(literal) else {
        return false;
    };
    let count = |is_allowed: fn(&u8) -> bool| name.bytes().take_while(is_allowed).count();
    let matches_from = |rest, length| name.get(length..).is_some_and(|it| matches(rest, it));
    if let Some(rest) = pattern.strip_prefix("<digest>") {
        count(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) >= 64 && matches_from(rest, 64)
    } else if let Some(rest) = pattern.strip_prefix("<n>") {
        (1..=count(u8::is_ascii_digit)).any(|length| matches_from(rest, length))
    } else if let Some(rest) = pattern.strip_prefix('*') {
        (0..=count(|it| *it != b'/')).any(|length| matches_from(rest, length))
    } else {
        false
    }
}
