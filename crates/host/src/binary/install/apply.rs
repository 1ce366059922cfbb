//! Putting a binary in place: written whole beside the install path, then renamed over it. At every
//! instant the path is exactly the old or exactly the new file; a process that runs the old one goes on. Of a release with
//! several files the link to their directory is renamed.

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

/// A verified file beside the install path. It is read here and never again: what is renamed is known by its
/// inode and the time of its last change, which nobody can set back.
#[derive(Debug, Clone)]
pub struct Prepared {
    install: Install,
    /// What is renamed.
    path: PathBuf,
    digest: Digest,
    identity: Identity,
    /// Open, so that no other file gets its inode number.
    file: Arc<File>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    Renamed,
    /// The install path held this binary already.
    AlreadyInstalled,
}

/// Writes `source` beside the install path with the installed file's owner, mode and attributes, synced, gives
/// it the name by which `prepared` finds it, and reads it back. With nothing installed, the source's mode is taken.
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

/// The file that an earlier `prepare` left, if it is whole. A daemon that restarts begins here.
pub async fn prepared(
    install: impl Into<Install>,
    expected: &Digest,
) -> Result<Option<Prepared>, Error> {
    let found = lying(install).await?;
    Ok(found.filter(|found| found.is_what(expected)))
}

/// What lies beside the install path, read whole: it was written for an update whose turn has not come yet.
pub async fn lying(install: impl Into<Install>) -> Result<Option<Prepared>, Error> {
    let install = install.into();
    files::off_runtime(move || find(&install)).await
}

/// Renames the prepared file over the install path, if it still is that file with those bytes.
pub async fn apply_binary(prepared: &Prepared) -> Result<Applied, Error> {
    apply_before(prepared, None).await
}

/// As `apply_binary`, and only while the boot-time clock is not past `not_after_ms`.
pub async fn apply_before(
    prepared: &Prepared,
    not_after_ms: Option<u64>,
) -> Result<Applied, Error> {
    let prepared = prepared.clone();
    files::off_runtime(move || prepared.apply(not_after_ms)).await
}

/// True when the install path holds this binary. It then lasts: whoever renamed it may have died before
/// the directory was synced.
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

/// Removes what `prepare` wrote, when the node is put back.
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

/// While it is written. Its bytes may be all there when its attributes, or their sync, are not: whoever
/// finds the other name finds a file that lacks nothing.
fn part_beside(install: &Install) -> PathBuf {
    files::beside(install.replaced(), ".", ".aegis-updates-part")
}

fn write_beside(source: &Path, install: &Install, expected: &Digest) -> Result<(), Error> {
    let path = part_beside(install);
    let installed = open_plain(install.program())?;
    // What an earlier attempt or somebody else left there must not be written through.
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

/// A link to the release that lies here unpacked; its program gets what the installed one has.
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

/// What lies beside the install path, read whole.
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
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// It still is that file, and what is installed has got no other owner, mode or attributes since.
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

    /// Whether it is installed under a [`start_lock`].
    pub async fn set_locked(&mut self, locked: bool) -> Result<(), Error> {
        let known = self.clone();
        *self = files::off_runtime(move || {
            if !start_lock::set(&known.install, &known.file, locked).map_err(Error::Applying)? {
                return Ok(known);
            }
            // Its new time of change would hide what somebody else did to it.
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

    /// Only names are looked at here, whatever the file's size. Nothing stands between the clock and the
    /// rename: a host that froze, or whose disk is slow, must not rename on a lease that has ended.
    fn apply(&self, not_after_ms: Option<u64>) -> Result<Applied, Error> {
        let (program, replaced) = (self.install.program(), self.install.replaced());
        let installed = plain(program)?;
        match self.seen(&self.program())? {
            Some(found) if found == self.identity => {}
            // Renamed already.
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
        // Whoever may write to the directory could have swapped names between the check and the rename.
        match self.seen(program)? {
            now if now.is_some() && now == self.now() => Ok(Applied::Renamed),
            _ => Err(self.changed(program)),
        }
    }

    /// What this program wrote as a plain file was made something else by somebody.
    fn seen(&self, path: &Path) -> Result<Option<Identity>, Error> {
        match plain(path) {
            Err(Error::NotPlain { .. }) => Err(self.changed(path)),
            looked => looked,
        }
    }

    /// The rename gave the file another time of change.
    fn now(&self) -> Option<Identity> {
        self.file.metadata().ok().map(|found| Identity::of(&found))
    }

    /// After the rename: whoever looks at the installed file next need not read it again.
    pub fn teach(&self, digests: &Digests) {
        // Not learnt, it is read.
        let _ = digests.learn(&self.file, self.digest);
    }

    fn changed(&self, path: &Path) -> Error {
        Error::ChangedUnderneath {
            path: path.to_owned(),
        }
    }
}
