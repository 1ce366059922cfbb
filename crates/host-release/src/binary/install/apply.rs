//! Installs a binary atomically: `prepare` writes it next to the install path, and `apply_binary`
//! renames it over that path (the swap).
//!
//! The install path always holds either the complete old file or the complete new one, and a
//! process that runs the old one is unaffected. For a multi-file release, the symbolic link to the
//! release directory is replaced instead.

use std::fs::{File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_os::{
    DigestCache, FileIdentity, Install, background, copy_contents, digest_of, digest_with_identity,
    files, guarded, run_blocking, since_boot_ms, start_lock,
};
use aegis_updates_model::base::digest::Digest;
use rustix::fs::OFlags;

use super::attributes;
use crate::binary::Error;
use crate::binary::archive::release_dirs;
use crate::binary::plain_file::{apply_error, digest_at, open_plain, plain_identity};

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
    identity: FileIdentity,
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
    background::run_blocking(move || {
        write_prepared(&source, &install, &expected)?;
        let (path, candidate) = (prepared_path(&install), open_prepared(&install)?);
        match candidate {
            Some(candidate) if candidate.has_digest(&expected) => Ok(candidate),
            Some(candidate) => {
                files::remove_durably(&path).map_err(Error::Applying)?;
                Err(Error::mismatch(&source, &expected, candidate.digest))
            }
            None => Err(Error::ModifiedConcurrently { path }),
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
    let candidate = find_any_prepared(install).await?;
    Ok(candidate.filter(|candidate| candidate.has_digest(expected)))
}

/// Hashes and returns the file from an earlier `prepare`, whatever its digest. It may belong to an
/// update that has not reached this node yet.
pub async fn find_any_prepared(install: impl Into<Install>) -> Result<Option<Prepared>, Error> {
    let install = install.into();
    background::run_blocking(move || open_prepared(&install)).await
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

/// Like `apply_binary`, but fails if the boot-time clock has passed `not_after_ms`. That is the
/// expiry of the restart permit, the leader's time-limited permission to restart this node. `None`
/// sets no deadline.
pub async fn apply_before(
    prepared: &Prepared,
    not_after_ms: Option<u64>,
) -> Result<Applied, Error> {
    let prepared = prepared.clone();
    run_blocking(move || prepared.apply(not_after_ms)).await
}

/// Whether the install path holds this binary. If so, also syncs its directory, because the process
/// that renamed the file may have crashed before it did.
pub async fn is_durably_installed(
    install: impl Into<Install>,
    digest: &Digest,
) -> Result<bool, Error> {
    let (install, digest) = (install.into(), *digest);
    run_blocking(move || {
        let is_installed = digest_at(&install.installed_file())? == Some(digest);
        if is_installed {
            files::sync_parent(install.swap_path()).map_err(Error::Applying)?;
        }
        Ok(is_installed)
    })
    .await
}

/// Removes the files that `prepare` wrote, for example when an update is reverted.
pub async fn discard(install: impl Into<Install>) -> Result<(), Error> {
    let install = install.into();
    run_blocking(move || remove_prepared_files(&install)).await
}

fn remove_prepared_files(install: &Install) -> Result<(), Error> {
    for path in [partial_path(install), prepared_path(install)] {
        files::remove_durably(&path).map_err(Error::Applying)?;
    }
    start_lock::remove_stale_lock_file(install).map_err(Error::Applying)
}

fn prepared_path(install: &Install) -> PathBuf {
    files::sibling_path(install.swap_path(), ".", ".aegis-updates-new")
}

/// The path of the copy while it is being written. Its content can be complete before its
/// attributes are set and synced, so it gets its final name only when all of that is done.
fn partial_path(install: &Install) -> PathBuf {
    files::sibling_path(install.swap_path(), ".", ".aegis-updates-part")
}

/// Writes the copy under its partial name, sets its attributes, syncs it and renames it to the
/// prepared path. Each `fail_point` lets a test crash the process at that step.
fn write_prepared(source: &Path, install: &Install, expected: &Digest) -> Result<(), Error> {
    let path = partial_path(install);
    let installed = open_plain(&install.installed_file())?;
    // Never write through a file or link that an earlier attempt or another process left there.
    remove_prepared_files(install)?;
    if install.link().is_some() {
        return link_prepared(install, expected);
    }
    let original = guarded::open_input(source).map_err(apply_error("open", source))?;
    let file = files::create_exclusive(&path, 0o600).map_err(apply_error("create", &path))?;
    fail_point("prepare.created");
    copy_contents(&original, &file).map_err(apply_error("copy to", &path))?;
    fail_point("prepare.copied");
    match &installed {
        Some(installed) => attributes::preserve(installed, &file, &path)?,
        None => {
            let source_metadata = original.metadata().map_err(apply_error("stat", source))?;
            // The copy may have another owner, so it gets no set-ID bits.
            file.set_permissions(Permissions::from_mode(source_metadata.mode() & 0o777))
                .map_err(apply_error("set the mode of", &path))?;
        }
    }
    fail_point("prepare.attributed");
    file.sync_all().map_err(apply_error("sync", &path))?;
    fail_point("prepare.synced");
    files::rename_durably(&path, &prepared_path(install)).map_err(Error::Applying)?;
    fail_point("prepare.ready");
    Ok(())
}

/// Creates a link to the unpacked release, and copies the installed binary's attributes to that
/// release's binary.
fn link_prepared(install: &Install, expected: &Digest) -> Result<(), Error> {
    let root = release_dirs::release_root(expected, install)?;
    let path = release_dirs::program_in(&root, install);
    let open =
        |path| guarded::open_to_modify(path, OFlags::RDONLY).map_err(apply_error("open", path));
    let (installed, program) = (open(install.program())?, open(&path)?);
    if attributes::are_preserved(&installed, &program, &path)? {
        program.sync_all().map_err(apply_error("sync", &path))?;
    } else if attributes::is_privileged(&installed, &path)? {
        // Another user may be able to write the stored binary, so only a verified copy gets rights.
        let partial = files::sibling_path(&path, ".", ".aegis-updates-part");
        let file =
            files::create_exclusive(&partial, 0o600).map_err(apply_error("create", &partial))?;
        copy_contents(&program, &file).map_err(apply_error("copy to", &partial))?;
        inherit_attributes(&installed, &file, &path, expected)
            .inspect_err(|_| drop(files::remove_durably(&partial)))?;
        files::rename_durably(&partial, &path).map_err(Error::Applying)?;
    } else {
        inherit_attributes(&installed, &program, &path, expected)?;
    }
    let link_path = prepared_path(install);
    guarded::entry(&link_path)
        .and_then(|link| symlink(&root, link))
        .map_err(apply_error("create", &link_path))?;
    files::sync_parent(&link_path).map_err(Error::Applying)
}

/// Durably gives `file` the attributes of `installed`, if it is the expected binary.
fn inherit_attributes(
    installed: &File,
    file: &File,
    path: &Path,
    expected: &Digest,
) -> Result<(), Error> {
    let actual = digest_of(file).map_err(apply_error("read", path))?;
    if actual != *expected {
        return Err(Error::mismatch(path, expected, actual));
    }
    attributes::preserve(installed, file, path)?;
    file.sync_all().map_err(apply_error("sync", path))
}

/// Opens and hashes the prepared file next to the install path, if there is one.
fn open_prepared(install: &Install) -> Result<Option<Prepared>, Error> {
    let path = prepared_path(install);
    let program = install.program_of(&path);
    let Some(file) = open_plain(&program)? else {
        return Ok(None);
    };
    // `program_of` may have resolved a link without checking whose it is.
    let file = match install.link() {
        Some(_) => {
            guarded::open_to_modify(&release_dirs::program_in(&path, install), OFlags::RDONLY)
                .map_err(apply_error("open", &path))?
        }
        None => file,
    };
    let (digest, identity) = digest_with_identity(&file).map_err(apply_error("read", &program))?;
    let Some(identity) = identity else {
        return Err(Error::ModifiedConcurrently { path });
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
        let result = run_blocking(move || {
            if plain_identity(&prepared.program())? != Some(prepared.identity) {
                return Ok(false);
            }
            match open_plain(&prepared.install.installed_file())? {
                Some(installed) => {
                    attributes::are_preserved(&installed, &prepared.file, &prepared.path)
                }
                None => Ok(true),
            }
        });
        result.await.unwrap_or(false)
    }

    /// Sets the start lock. If `locked`, the binary is installed without execute permission, so
    /// that it cannot start yet.
    ///
    /// # Errors
    ///
    /// Returns an error if the mode or the lock file cannot be written, or if the content has
    /// changed.
    pub async fn set_locked(&mut self, locked: bool) -> Result<(), Error> {
        let current = self.clone();
        *self = run_blocking(move || {
            let was_intact = current.current_identity() == Some(current.identity);
            if !start_lock::set_locked(&current.install, &current.file, locked)
                .map_err(Error::Applying)?
            {
                return Ok(current);
            }
            // The mode change updated `ctime`. Hash the file again only if anything else changed.
            if let Some(identity) = current.current_identity()
                && was_intact
                && identity.has_content_of(current.identity)
            {
                return Ok(Self {
                    identity,
                    ..current
                });
            }
            let rehashed = open_prepared(&current.install)?
                .filter(|rehashed| rehashed.has_digest(&current.digest));
            rehashed.ok_or_else(|| current.modified_error(&current.path))
        })
        .await?;
        Ok(())
    }

    /// Returns the path of the prepared binary. For a multi-file release, it goes through the link.
    fn program(&self) -> PathBuf {
        self.install.program_of(&self.path)
    }

    fn has_digest(&self, expected: &Digest) -> bool {
        self.digest == *expected
    }

    /// Performs the swap. Only metadata is read, so the duration does not depend on the file's
    /// size.
    ///
    /// The deadline is checked immediately before the rename. A host that was frozen or has a slow
    /// disk must not swap after its permit has expired.
    fn apply(&self, not_after_ms: Option<u64>) -> Result<Applied, Error> {
        let (program, swap_target) = (self.install.program(), self.install.swap_path());
        let installed = plain_identity(&self.install.installed_file())?;
        match self.identity_at(&self.program())? {
            // The prepared file is unchanged.
            Some(actual) if actual == self.identity => {}
            // An earlier call already renamed the file.
            None if installed.is_some() && installed == self.current_identity() => {
                files::sync_parent(swap_target).map_err(Error::Applying)?;
                return Ok(Applied::AlreadyInstalled);
            }
            _ => return Err(self.modified_error(&self.path)),
        }
        fail_point("swap.before");
        if not_after_ms.is_some_and(|deadline_ms| since_boot_ms() > deadline_ms) {
            return Err(Error::PermitExpired);
        }
        files::rename_durably(&self.path, swap_target).map_err(Error::Applying)?;
        fail_point("swap.after");
        // A process with write access to the directory could have replaced the file between the
        // check and the rename.
        match self.identity_at(&self.install.installed_file())? {
            now if now.is_some() && now == self.current_identity() => Ok(Applied::Renamed),
            _ => Err(self.modified_error(program)),
        }
    }

    /// Returns the identity of `path`. It was written as a plain file, so any other file type means
    /// that another process changed it.
    fn identity_at(&self, path: &Path) -> Result<Option<FileIdentity>, Error> {
        match plain_identity(path) {
            Err(Error::NotPlain { .. }) => Err(self.modified_error(path)),
            result => result,
        }
    }

    /// Returns the open file's current identity. A rename changes its `ctime`.
    fn current_identity(&self) -> Option<FileIdentity> {
        self.file
            .metadata()
            .ok()
            .map(|metadata| FileIdentity::from_metadata(&metadata))
    }

    /// Caches the digest after the swap, so that the next check of the installed file need not hash
    /// it again.
    pub fn cache_digest(&self, digests: &DigestCache) {
        // On failure, the next check simply hashes the file.
        let _ = digests.record_renamed(&self.file, self.digest);
    }

    fn modified_error(&self, path: &Path) -> Error {
        Error::ModifiedConcurrently {
            path: path.to_owned(),
        }
    }
}
