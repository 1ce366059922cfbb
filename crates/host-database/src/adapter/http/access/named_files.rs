//! Notices changes to the certificates and keys that a command opens itself.
//!
//! With an unusable certificate, etcdctl prints nothing until its own timeout, which is longer than
//! a probe's. A change of the file is then the only sign of the cause. Only metadata is read,
//! because the database's user may control these paths (R9).

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const EXTENSIONS: [&str; 5] = [".pem", ".crt", ".cer", ".cert", ".key"];

/// A file's inode, size and time of change.
type Stamp = (u64, u64, i64, i64);

#[derive(Debug, Clone, Default)]
pub(crate) struct NamedFiles(BTreeMap<PathBuf, Option<Stamp>>);

impl NamedFiles {
    /// Inspects the environment file, and the certificates among the arguments and values in `words`.
    pub(crate) fn inspect<'a>(
        environment_file: Option<&'a Path>,
        words: impl Iterator<Item = &'a String>,
    ) -> Self {
        let certificates = words
            .filter_map(|word| word.rsplit('=').next())
            .filter(|path| path.starts_with('/') && EXTENSIONS.iter().any(|it| path.ends_with(it)));
        let paths = certificates.map(Path::new).chain(environment_file);
        Self(paths.map(|path| (path.to_owned(), stamp(path))).collect())
    }

    /// Returns a file that has changed since it was inspected.
    pub(crate) fn find_changed(&self) -> Option<&Path> {
        let changed = self.0.iter().find(|(path, before)| stamp(path) != **before);
        changed.map(|(path, _)| path.as_path())
    }
}

fn stamp(path: &Path) -> Option<Stamp> {
    let file = path.metadata().ok()?;
    Some((file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
}
