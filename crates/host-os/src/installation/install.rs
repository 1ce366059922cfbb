//! Describes where the database is installed: either a single binary, or a release directory behind
//! a symbolic link. In both cases, one atomic rename installs another release.

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::archive_digest;

use crate::storage::files;

/// The location of the database's binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Install {
    /// The path of the binary. For a multi-file release, it leads through `link`.
    program: PathBuf,
    /// The symbolic link that selects the release. It points to the binary, or to a directory that
    /// contains it.
    link: Option<PathBuf>,
    /// The binary that the database shares with other nodes until it moves to `program`.
    shared: Option<PathBuf>,
}

/// Resolves symbolic links, or returns `path` unchanged if it does not exist.
pub fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

impl Install {
    pub const fn new(program: PathBuf, link: Option<PathBuf>) -> Self {
        Self {
            program,
            link,
            shared: None,
        }
    }

    /// Sets the binary that the database shares with other nodes until its first update.
    pub fn with_shared(self, shared: Option<PathBuf>) -> Self {
        Self { shared, ..self }
    }

    pub fn shared(&self) -> Option<&Path> {
        self.shared.as_deref()
    }

    /// Whether `path` leads to the shared binary.
    pub fn is_shared(&self, path: &Path) -> bool {
        self.shared()
            .is_some_and(|shared| resolve(shared) == resolve(path) && !self.is_own(path))
    }

    /// Whether `path` leads to this node's own binary.
    pub fn is_own(&self, path: &Path) -> bool {
        resolve(&self.program) == resolve(path)
    }

    /// Returns the path of the binary that is executed.
    pub fn program(&self) -> &Path {
        &self.program
    }

    pub fn link(&self) -> Option<&Path> {
        self.link.as_deref()
    }

    /// Returns the path that an update replaces: the link if there is one, and otherwise the
    /// binary.
    pub fn swap_path(&self) -> &Path {
        self.link.as_ref().unwrap_or(&self.program)
    }

    /// Returns the path of the binary in the release stored at `path`.
    pub fn program_of(&self, path: &Path) -> PathBuf {
        let relative_path = self.link.as_ref();
        match relative_path.and_then(|link| self.program.strip_prefix(link).ok()) {
            // The link points to the binary itself.
            Some(relative_path) if relative_path.as_os_str().is_empty() => {
                path.canonicalize().unwrap_or_else(|_| path.to_owned())
            }
            Some(relative_path) => path.join(relative_path),
            None => path.to_owned(),
        }
    }

    /// Returns the path of the installed binary, without a symbolic link as its last component.
    pub fn installed_file(&self) -> PathBuf {
        self.program_of(self.swap_path())
    }

    /// Returns whether the installed release has files besides the binary, so that the next one
    /// must be an archive. Blocking.
    pub fn has_other_files(&self) -> bool {
        let Some(link) = &self.link else {
            return false;
        };
        let directories = self.program.ancestors().skip(1);
        directories
            .take_while(|directory| directory.starts_with(link))
            .any(|directory| fs::read_dir(directory).is_ok_and(|entries| entries.count() > 1))
    }

    /// Returns the digest of the archive at `url`, if this host unpacks whole archives.
    pub fn archive_to_unpack(&self, url: &str) -> Option<Digest> {
        archive_digest(url).filter(|_| self.link.as_ref().is_some_and(|link| *link != self.program))
    }

    /// Returns the directory that stores multi-file releases, each named by its binary's digest.
    pub fn releases_dir(&self) -> Option<PathBuf> {
        let link = self.link.as_ref()?;
        Some(files::sibling_path(link, ".", ".aegis-updates-releases"))
    }

    /// Returns every executable path that a database process can have. A process that was started
    /// before the link was swapped keeps running from its old release directory.
    pub fn executable_paths(&self) -> Vec<PathBuf> {
        let releases = self
            .releases_dir()
            .and_then(|releases| fs::read_dir(releases).ok());
        let releases = releases.into_iter().flatten().flatten();
        let previous_paths = releases.map(|release| resolve(&self.program_of(&release.path())));
        std::iter::once(resolve(&self.program))
            .chain(previous_paths)
            .chain(self.shared().map(resolve))
            .collect()
    }
}

impl From<PathBuf> for Install {
    fn from(program: PathBuf) -> Self {
        Self::new(program, None)
    }
}

impl From<&Path> for Install {
    fn from(program: &Path) -> Self {
        Self::new(program.to_owned(), None)
    }
}

impl From<&PathBuf> for Install {
    fn from(program: &PathBuf) -> Self {
        Self::new(program.clone(), None)
    }
}

impl From<&Self> for Install {
    fn from(install: &Self) -> Self {
        install.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn release_link_resolves_current_and_stored_binaries() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let path_to = |name: &str| root.join(name);
        for release in ["aegis-1", "aegis-2"] {
            fs::create_dir_all(path_to(release).join("bin")).unwrap();
            fs::write(path_to(release).join("bin/server"), release).unwrap();
        }
        symlink("aegis-2", path_to("current")).unwrap();
        let install = Install::new(path_to("current/bin/server"), Some(path_to("current")));
        assert_eq!(install.swap_path(), path_to("current"));
        assert_eq!(install.program_of(&path_to("x")), path_to("x/bin/server"));
        let stored = install.releases_dir().unwrap();
        fs::create_dir(&stored).unwrap();
        symlink(path_to("aegis-1"), stored.join("digest")).unwrap();
        let expected = [path_to("aegis-2/bin/server"), path_to("aegis-1/bin/server")];
        assert_eq!(install.executable_paths(), expected);
        let file = Install::from(path_to("aegis-1/bin/server"));
        assert_eq!(file.swap_path(), file.program());
        assert_eq!(file.executable_paths(), [path_to("aegis-1/bin/server")]);
    }
}
