//! Installs a binary atomically: `prepare` writes it next to the install path, and `apply_binary`
//! renames it over that path (the swap).
//!
//! The install path always holds either the complete old file or the complete new one, and a
//! process that runs the old one is unaffected. For a multi-file release, the symbolic link to the
//! release directory is replaced instead.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_fail_point::fail_point;
use rustix::fs::OFlags;

use super::{attributes, copy, start_lock};
use crate::binary::archive::unpacked;
use crate::binary::plain::{digest_at, io_at, open_plain, plain};
use crate::binary::verify::{Digests, Identity};
use crate::binary::{Error, verify};
use crate::install::Install;
use crate::{boot, files};

/// A verified binary next to the install path, ready for `apply_binary`.
///
/// The file is hashed once, when this value is created. The swap then recognizes it by its inode
/// and change time (`ctime`), which cannot be set back.
#[derive(Debug, Clone)]
pub struct Prepared {
    install: Install,
    /// The file or link that is renamed over the install path.
    path: PathBuf,
    digest: Digest,
    identity: Identity,
    /// Kept open so that no other file can reuse its inode number.
    file: Arc<File>,
}

/// The outcome of a successful `apply_binary`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// The prepared file replaced the installed one.
    Renamed,
    /// An earlier call already installed the prepared file.
    AlreadyInstalled,
}

/// Copies `source` next to the install path and verifies the copy, so that `apply_binary` can
/// install it with one rename.
///
/// `install` is the path of the installed binary, which is not modified. The copy is synced, read
/// back and checked against `expected`. It gets the installed binary's owner, mode and extended
/// attributes, or the mode of `source` if nothing is installed. It replaces any file from an
/// earlier call.
///
/// For a multi-file release, this links to the unpacked release directory and ignores `source`.
///
/// # Errors
///
/// Returns an error if:
///
/// - the copy's SHA-256 digest is not `expected`
/// - the install path is a symbolic link, is not a regular file, or has several hard links
/// - the owner, mode or an extended attribute cannot be preserved
/// - another process modifies the copy while it is verified
/// - a file cannot be read or written
pub async fn prepare(
    source: &Path,
    install: impl Into<Install>,
    expected: &Digest,
) -> Result<Prepared, Error> {
    let (source, install, expected) = (source.to_owned(), install.into(), *expected);
    files::off_runtime(move || {
        write_beside(&source, &install, &expected)?;
        let (path, found) = (path_beside(&install), find(&install)?);
        match found {
            Some(found) if found.is_what(&expected) => Ok(found),
            Some(found) => {
                files::remove_durably(&path).map_err(Error::Applying)?;
                Err(Error::mismatch(&source, &expected, found.digest))
            }
            None => Err(Error::ChangedUnderneath { path }),
        }
    })
    .await
}

/// Returns the file from an earlier `prepare`, if it has the expected digest. Lets a restarted
/// daemon resume.
pub async fn prepared(
    install: impl Into<Install>,
    expected: &Digest,
) -> Result<Option<Prepared>, Error> {
    let found = lying(install).await?;
    Ok(found.filter(|found| found.is_what(expected)))
}

/// Hashes and returns the file from an earlier `prepare`, whatever its digest. It may belong to an
/// update that has not reached this node yet.
pub async fn lying(install: impl Into<Install>) -> Result<Option<Prepared>, Error> {
    let install = install.into();
    files::off_runtime(move || find(&install)).await
}

/// Atomically replaces the installed binary with the file that `prepare` wrote.
///
/// The rename is synced to disk. A running process keeps executing the old binary until it is
/// restarted. Calling this again with the same `prepared` succeeds and changes nothing.
///
/// # Errors
///
/// Returns an error if:
///
/// - the prepared file was modified, replaced or removed after `prepare`
/// - the install path is a symbolic link, is not a regular file, or has several hard links
/// - the rename or the sync fails
/// - another process replaces either file during the rename
///
/// In the last two cases, the install path may already have changed.
pub async fn apply_binary(prepared: &Prepared) -> Result<Applied, Error> {
    apply_before(prepared, None).await
}

/// Like `apply_binary`, but fails if the boot-time clock has passed `not_after_ms`, the end of the
/// restart permit.
pub async fn apply_before(
    prepared: &Prepared,
    not_after_ms: Option<u64>,
) -> Result<Applied, Error> {
    let prepared = prepared.clone();
    files::off_runtime(move || prepared.apply(not_after_ms)).await
}

/// Whether the install path holds this binary. If so, also syncs its directory, because the process
/// that renamed the file may have crashed before it did.
pub async fn installed_durably(
    install: impl Into<Install>,
    digest: &Digest,
) -> Result<bool, Error> {
    let (install, digest) = (install.into(), *digest);
    files::off_runtime(move || {
        let is_there = digest_at(install.program())? == Some(digest);
        if is_there {
            files::sync_parent(install.replaced()).map_err(Error::Applying)?;
        }
        Ok(is_there)
    })
    .await
}

/// Removes the files that `prepare` wrote, for example when an update is reverted.
pub async fn discard(install: impl Into<Install>) -> Result<(), Error> {
    let install = install.into();
    files::off_runtime(move || remove_beside(&install)).await
}

fn remove_beside(install: &Install) -> Result<(), Error> {
    for path in [part_beside(install), path_beside(install)] {
        files::remove_durably(&path).map_err(Error::Applying)?;
    }
    start_lock::tidy(install).map_err(Error::Applying)
}

fn path_beside(install: &Install) -> PathBuf {
    files::beside(install.replaced(), ".", ".aegis-updates-new")
}

/// The path of the copy while it is being written. Its content can be complete before its
/// attributes are set and synced, so it gets its final name only when all of that is done.
fn part_beside(install: &Install) -> PathBuf {
    files::beside(install.replaced(), ".", ".aegis-updates-part")
}

fn write_beside(source: &Path, install: &Install, expected: &Digest) -> Result<(), Error> {
    let path = part_beside(install);
    let installed = open_plain(install.program())?;
    // Never write through a file or link that an earlier attempt or another process left there.
    remove_beside(install)?;
    if install.link().is_some() {
        return link_beside(install, installed.as_ref(), expected);
    }
    let original = File::open(source).map_err(io_at("open", source))?;
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .custom_flags(OFlags::NOFOLLOW.bits() as i32)
        .open(&path)
        .map_err(io_at("create", &path))?;
    fail_point("prepare.created");
    copy::fill(&original, &file).map_err(io_at("copy to", &path))?;
    fail_point("prepare.copied");
    match &installed {
        Some(installed) => attributes::keep(installed, &file, &path)?,
        None => {
            let wanted = original.metadata().map_err(io_at("stat", source))?;
            file.set_permissions(wanted.permissions())
                .map_err(io_at("set the mode of", &path))?;
        }
    }
    fail_point("prepare.attributed");
    file.sync_all().map_err(io_at("sync", &path))?;
    fail_point("prepare.synced");
    files::rename_durably(&path, &path_beside(install)).map_err(Error::Applying)?;
    fail_point("prepare.ready");
    Ok(())
}

/// Creates a link to the unpacked release, and copies the installed binary's attributes to that
/// release's binary.
fn link_beside(
    install: &Install,
    installed: Option<&File>,
    expected: &Digest,
) -> Result<(), Error> {
    let root = unpacked::root_of(expected, install)?;
    let path = install.program_of(&root);
    let program = File::open(&path).map_err(io_at("open", &path))?;
    if let Some(installed) = installed {
        attributes::keep(installed, &program, &path)?;
        program.sync_all().map_err(io_at("sync", &path))?;
    }
    let beside = path_beside(install);
    symlink(&root, &beside).map_err(io_at("create", &beside))?;
    files::sync_parent(&beside).map_err(Error::Applying)
}

/// Opens and hashes the prepared file next to the install path, if there is one.
fn find(install: &Install) -> Result<Option<Prepared>, Error> {
    let path = path_beside(install);
    let program = install.program_of(&path);
    let Some(file) = open_plain(&program)? else {
        return Ok(None);
    };
    let (digest, identity) = verify::digest_at_rest(&file).map_err(io_at("read", &program))?;
    let Some(identity) = identity else {
        return Err(Error::ChangedUnderneath { path });
    };
    Ok(Some(Prepared {
        install: install.clone(),
        path,
        digest,
        identity,
        file: Arc::new(file),
    }))
}

impl Prepared {
    /// Returns the binary's SHA-256 digest.
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Whether the file is unchanged and still has the installed binary's owner, mode and
    /// attributes.
    pub async fn is_ready(&self) -> bool {
        let prepared = self.clone();
        let looked = files::off_runtime(move || {
            if plain(&prepared.program())? != Some(prepared.identity) {
                return Ok(false);
            }
            match open_plain(prepared.install.program())? {
                Some(installed) => attributes::are_kept(&installed, &prepared.file, &prepared.path),
                None => Ok(true),
            }
        });
        looked.await.unwrap_or(false)
    }

    /// Sets whether the binary is installed without execute permission, so that it cannot start
    /// yet.
    ///
    /// # Errors
    ///
    /// Returns an error if the mode or the lock file cannot be written, or if the content has
    /// changed.
    pub async fn set_locked(&mut self, locked: bool) -> Result<(), Error> {
        let known = self.clone();
        *self = files::off_runtime(move || {
            if !start_lock::set(&known.install, &known.file, locked).map_err(Error::Applying)? {
                return Ok(known);
            }
            // The mode change updated `ctime`, which would hide another process's write. Hash the
            // file again.
            let found = find(&known.install)?.filter(|found| found.is_what(&known.digest));
            found.ok_or_else(|| known.changed(&known.path))
        })
        .await?;
        Ok(())
    }

    fn program(&self) -> PathBuf {
        self.install.program_of(&self.path)
    }

    fn is_what(&self, expected: &Digest) -> bool {
        self.digest == *expected
    }

    /// Performs the swap. Only metadata is read, so the duration does not depend on the file's
    /// size.
    ///
    /// The deadline is checked immediately before the rename. A host that was frozen or has a slow
    /// disk must not swap after its permit has expired.
    fn apply(&self, not_after_ms: Option<u64>) -> Result<Applied, Error> {
        let (program, replaced) = (self.install.program(), self.install.replaced());
        let installed = plain(program)?;
        match self.seen(&self.program())? {
            Some(found) if found == self.identity => {}
            // An earlier call already renamed the file.
            None if installed.is_some() && installed == self.now() => {
                files::sync_parent(replaced).map_err(Error::Applying)?;
                return Ok(Applied::AlreadyInstalled);
            }
            _ => return Err(self.changed(&self.path)),
        }
        fail_point("swap.before");
        if not_after_ms.is_some_and(|end| boot::now_ms() > end) {
            return Err(Error::TooLate);
        }
        files::rename_durably(&self.path, replaced).map_err(Error::Applying)?;
        fail_point("swap.after");
        // A process with write access to the directory could have replaced the file between the
        // check and the rename.
        match self.seen(program)? {
            now if now.is_some() && now == self.now() => Ok(Applied::Renamed),
            _ => Err(self.changed(program)),
        }
    }

    /// Returns the identity of `path`. It was written as a plain file, so any other file type means
    /// that another process changed it.
    fn seen(&self, path: &Path) -> Result<Option<Identity>, Error> {
        match plain(path) {
            Err(Error::NotPlain { .. }) => Err(self.changed(path)),
            looked => looked,
        }
    }

    /// Returns the open file's current identity. A rename changes its `ctime`.
    fn now(&self) -> Option<Identity> {
        self.file.metadata().ok().map(|found| Identity::of(&found))
    }

    /// Caches the digest after the swap, so that the next check of the installed file need not hash
    /// it again.
    pub fn teach(&self, digests: &Digests) {
        // On failure, the next check simply hashes the file.
        let _ = digests.learn(&self.file, self.digest);
    }

    fn changed(&self, path: &Path) -> Error {
        Error::ChangedUnderneath {
            path: path.to_owned(),
        }
    }
}
