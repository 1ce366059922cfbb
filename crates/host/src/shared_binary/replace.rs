//! Replaces a binary file that several nodes of this host share. It runs in the root helper,
//! because the daemon's sandbox may not write there.
//!
//! The new binary is written to a temporary file beside the old one, verified, and renamed over it.
//! An update splits this into two jobs. `Part::Prepare` does the slow writing while the node still serves,
//! and `Part::Commit` renames the file just before the database starts.
//!
//! The operator installed the file, so the helper refuses to replace it if a system package owns it, or if
//! someone has changed it since the daemon decided on the replacement.
//!
//! The file's directory may belong to an unprivileged user, who must not be able to redirect root's writes.
//! The helper therefore follows no symbolic link, and works with the rights of the directory's owner.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_os::{
    FileIdentity, Owner, as_user, copy_contents, describe_failure, digest_with_identity, files,
};
use aegis_updates_host_release::preserve_attributes;
use aegis_updates_model::base::digest::Digest;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

/// The helper's job: replace the file at `path` with a copy of `source`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replacement {
    pub path: PathBuf,
    /// The digest that the file had when the daemon decided to replace it.
    pub current: Digest,
    /// The new binary, in the daemon's own directory. It is never a node's installed binary, because the
    /// database's user could change that one.
    pub source: PathBuf,
    /// The digest that the new file must have.
    pub target: Digest,
    pub(crate) part: Part,
}

/// The part of a replacement that one job does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Part {
    /// Writes the new file beside the old one.
    Prepare,
    /// Renames the new file over the old one. Holds the result of an earlier `Prepare`, if there was one.
    /// Without that result, or if either file has changed since, the job first writes the new file again.
    Commit(Option<Prepared>),
    /// Deletes a new file that is no longer needed.
    Discard,
}

/// The identities (inode and change time) of the old file and of the new one, in that order, when their
/// contents were verified. An unchanged identity shows that a file need not be hashed again.
pub(crate) type Prepared = [FileIdentity; 2];

/// Returns the path beside `path` at which the new file is written.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    files::sibling_path(path, ".", ".aegis-updates-part")
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("it belongs to a package, which you can upgrade instead")]
    Packaged,
    #[error("failed to check whether a package owns it: {0}")]
    PackageQuery(io::Error),
    #[error("its path leads through a symbolic link")]
    Link,
    #[error("another process has locked its directory")]
    Busy,
    #[error("it changed during its replacement")]
    Changed,
    #[error("this host's copy of that release is damaged")]
    Damaged,
    #[error("failed to replace it: {0}")]
    Io(#[from] io::Error),
}

impl Replacement {
    /// Runs this part of the replacement. `Prepare` returns the value for the later `Commit`.
    /// Blocking.
    pub(crate) fn apply(&self) -> Result<Option<Prepared>, Error> {
        // Check only once per replacement that no package owns the file. `Commit(Some(_))` follows a
        // `Prepare` that has already checked.
        if matches!(self.part, Part::Prepare | Part::Commit(None)) {
            check_unpackaged(&self.path)?;
        }
        let source = open(&self.source)?;
        let parent = files::parent(&self.path);
        let directory = File::open(parent.join("."))?;
        // All further access goes through the open directory, so renaming a parent cannot redirect
        // it.
        let handle = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        if handle.read_link()? != parent || self.path.is_symlink() {
            return Err(Error::Link);
        }
        // A helper that an earlier daemon started may still be running. Lock the directory, so that two
        // helpers never write the same temporary file.
        directory.try_lock().map_err(|_| Error::Busy)?;
        let path = handle.join(self.path.file_name().unwrap_or_default());
        let temporary = temporary_path(&path);
        let metadata = directory.metadata()?;
        let owner = Owner {
            user: metadata.uid(),
            group: metadata.gid(),
            // Add the old file's group, so that the new file can be given that group too.
            groups: vec![fs::symlink_metadata(&path)?.gid()],
        };
        let must_switch_user = owner.user != 0 && rustix::process::geteuid().is_root();
        let prepared = as_user(must_switch_user.then_some(&owner), || {
            let result = self.run_part(&source, &temporary, &path);
            if result.is_err() {
                let _ = fs::remove_file(&temporary);
            }
            Ok(result)
        })??;
        directory.sync_all()?;
        Ok(prepared)
    }

    /// Does the file operations of `self.part`. Returns the two files' identities if a `Prepare` has
    /// written the new file, and otherwise `None`.
    fn run_part(
        &self,
        source: &File,
        temporary: &Path,
        path: &Path,
    ) -> Result<Option<Prepared>, Error> {
        let identity = |it: &Path| Some(FileIdentity::from_metadata(&it.symlink_metadata().ok()?));
        let is_unchanged =
            |prepared: Prepared| [path, temporary].map(identity) == prepared.map(Some);
        let needs_rename = match self.part {
            Part::Prepare => return self.write(source, temporary, path),
            Part::Discard => {
                fs::remove_file(temporary)?;
                return Ok(None);
            }
            Part::Commit(Some(prepared)) if is_unchanged(prepared) => true,
            Part::Commit(_) => self.write(source, temporary, path)?.is_some(),
        };
        if needs_rename {
            fs::rename(temporary, path)?;
            fail_point("shared.renamed");
        }
        Ok(None)
    }

    /// Copies `source` to `temporary`. Fails unless the copy has the digest `target`, and the file at
    /// `path` has kept the digest `current` throughout. Returns `None` without writing if that file already
    /// holds `target`.
    fn write(
        &self,
        source: &File,
        temporary: &Path,
        path: &Path,
    ) -> Result<Option<Prepared>, Error> {
        let old = open(path)?;
        let before = match digest_with_identity(&old)? {
            (digest, _) if digest == self.target => return Ok(None),
            (digest, Some(identity)) if digest == self.current => identity,
            _ => return Err(Error::Changed),
        };
        let new = files::create_exclusive(temporary, 0o600)?;
        copy_contents(source, &new)?;
        fail_point("shared.written");
        copy_attributes(&old, &new, &self.path)?;
        new.sync_all()?;
        fail_point("shared.synced");
        let after = match digest_with_identity(&new)? {
            (digest, Some(identity)) if digest == self.target => identity,
            _ => return Err(Error::Damaged),
        };
        if FileIdentity::from_metadata(&path.symlink_metadata()?) != before {
            return Err(Error::Changed);
        }
        Ok(Some([before, after]))
    }
}

/// Gives `new` the owner, mode and extended attributes of `old`, as far as the current user may.
fn copy_attributes(old: &File, new: &File, path: &Path) -> io::Result<()> {
    let (metadata, user) = (old.metadata()?, rustix::process::geteuid());
    let has_attribute = |name| rustix::fs::fgetxattr(old, name, &mut [0; 0][..]).is_ok();
    // `preserve_attributes` fails if it cannot keep an attribute. Root and the file's owner always use it.
    // Any other user must use it if the file has capabilities or an ACL, because the database may not start
    // without those.
    let has_rights =
        has_attribute("security.capability") || has_attribute("system.posix_acl_access");
    if user.is_root() || user.as_raw() == metadata.uid() || has_rights {
        preserve_attributes(old, new, path).map_err(io::Error::other)?;
        return Ok(());
    }
    // This user cannot give the new file to the old file's owner, so keep just the group and the mode.
    fchown(new, None, Some(metadata.gid()))?;
    new.set_permissions(Permissions::from_mode(metadata.mode() & 0o777))
}

/// Opens a file for reading, without following a link or blocking on a FIFO.
fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// Fails if a system package owns the file, because its package manager must stay in charge of it.
fn check_unpackaged(path: &Path) -> Result<(), Error> {
    // If `/bin` is a link to `/usr/bin`, a package can list `/usr/bin/x` as `/bin/x`, so ask for both
    // paths.
    let unmerged = path.strip_prefix("/usr").map(|it| Path::new("/").join(it));
    let queries = [("dpkg-query", "-S"), ("rpm", "-qf"), ("pacman", "-Qo")];
    for path in unmerged.as_deref().into_iter().chain([path]) {
        for (program, flag) in queries {
            if finds_package(Command::new(program).arg(flag).arg(path))
                .map_err(Error::PackageQuery)?
            {
                return Err(Error::Packaged);
            }
        }
    }
    Ok(())
}

/// Runs a package manager's query, and returns whether a package owns the file. Returns false if that
/// package manager is not installed.
fn finds_package(query: &mut Command) -> io::Result<bool> {
    // Use a fixed `PATH`. If the inherited one had an inaccessible directory, a missing package manager
    // would yield a permission error instead of `NotFound`.
    query.env("PATH", "/usr/bin:/bin").env("LC_ALL", "C");
    let output = match query.output() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        output => output?,
    };
    let program = query.get_program().to_string_lossy();
    let stderr = String::from_utf8_lossy(&output.stderr);
    match output.status.code() {
        Some(0) => Ok(true),
        // Status 1 means that no package owns the file, except that rpm also uses it if it cannot open its
        // package database.
        Some(1) if !stderr.contains("error: cannot open") => Ok(false),
        _ => Err(io::Error::other(describe_failure(&program, &output))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_package_query_is_an_error() {
        assert!(!finds_package(&mut Command::new("no-such-package-manager")).unwrap());
        // The exit codes and messages are those of dpkg 1.21, rpm 4.18 and pacman 6.0.
        for (script, expected) in [
            ("exit 0", Some(true)),
            ("echo error: No package owns /x >&2; exit 1", Some(false)),
            ("echo error: cannot open Packages index >&2; exit 1", None),
            ("exit 2", None),
            ("exit 255", None),
            ("kill -9 $$", None),
        ] {
            let found = finds_package(Command::new("sh").args(["-c", script]));
            assert_eq!(found.ok(), expected, "{script}");
        }
    }

    #[test]
    fn prepared_file_is_renamed_only_if_neither_file_has_changed() {
        for (changed, expected) in [
            ("release", "new"),
            (".db.aegis-updates-part", "new"),
            ("db", "bad"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let root = directory.path().canonicalize().unwrap();
            let mut job = Replacement {
                path: root.join("db"),
                current: Digest::of(b"old"),
                source: root.join("release"),
                target: Digest::of(b"new"),
                part: Part::Prepare,
            };
            fs::write(&job.path, "old").unwrap();
            fs::write(&job.source, "new").unwrap();
            job.part = Part::Commit(job.apply().unwrap());
            assert_eq!(fs::read_to_string(&job.path).unwrap(), "old");
            fs::write(root.join(changed), "bad").unwrap();
            assert_eq!(job.apply().is_ok(), expected == "new");
            assert_eq!(fs::read_to_string(&job.path).unwrap(), expected);
            assert_eq!(files::entries(&root).unwrap().len(), 2);
        }
    }

    #[test]
    fn file_is_replaced_only_as_decided() {
        for (content, release, expected) in [
            ("old", "new", "new"),
            ("new", "new", "new"),
            ("the operator's", "new", "the operator's"),
            ("old", "damaged", "old"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let root = directory.path().canonicalize().unwrap();
            let job = Replacement {
                path: root.join("db"),
                current: Digest::of(b"old"),
                source: root.join("release"),
                target: Digest::of(b"new"),
                part: Part::Commit(None),
            };
            fs::write(&job.path, content).unwrap();
            fs::set_permissions(&job.path, Permissions::from_mode(0o750)).unwrap();
            fs::write(&job.source, release).unwrap();
            // Cargo links its binaries into `deps`.
            fs::hard_link(&job.path, root.join("deps")).unwrap();
            assert_eq!(job.apply().is_ok(), expected == "new");
            assert_eq!(fs::read_to_string(&job.path).unwrap(), expected);
            assert_eq!(fs::read_to_string(root.join("deps")).unwrap(), content);
            assert_eq!(job.path.metadata().unwrap().mode() & 0o777, 0o750);
            assert_eq!(files::entries(&root).unwrap().len(), 3);
        }
    }
}
