//! Stores multi-file releases, for hosts that set `database.release_link`.
//!
//! That symbolic link points to the installed release's directory. Each release is unpacked into a
//! store next to the link, in a directory named after its binary's digest. An update or a rollback
//! is then one atomic rename of the link.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Install, copy_contents, digest_of, files, guarded};
use aegis_updates_model::base::digest::Digest;

use super::classify_error;
use super::extract::extract;
use crate::binary::error::staging_error;
use crate::binary::{ArchiveFault, Error, elf, verify};

/// Name of the temporary directory that an archive is unpacked into.
const TEMP_DIR_NAME: &str = "part";
/// The file in a release's directory that holds the digest of its archive. Two archives can have
/// the same binary and differ in their other files.
const ARCHIVE_DIGEST_FILE: &str = ".aegis-updates-archive";
/// How deep inside an archive the release's root directory may be.
const DEPTH_MAX: usize = 3;

/// Unpacks `archive` into the store, unless the release is already there, and returns the path of
/// its binary. `digest` is the binary's digest. Blocking.
pub fn unpack(archive: &Path, install: &Install, digest: &Digest) -> Result<PathBuf, Error> {
    let Some(store) = install.releases_dir() else {
        return Err(Error::NotPlain {
            path: install.program().to_owned(),
            why: "is installed as a single file; set `database.release_link` to use multi-file releases",
        });
    };
    files::create_public_dirs(&store).map_err(staging_error("create the directory", &store))?;
    register_installed(install)?;
    let release_dir = store.join(digest.to_string());
    let binary_path = program_in(&release_dir, install);
    let opened = File::open(archive).map_err(staging_error("open", archive))?;
    let archive_digest = digest_of(&opened).map_err(staging_error("read", archive))?;
    check_replaceable(install, digest, &archive_digest)?;
    let is_current =
        is_installed(install, digest) || unpacked_from(&release_dir) == Some(archive_digest);
    if is_current && verify::verify(&binary_path, digest).is_ok() {
        return Ok(binary_path);
    }
    remove(&release_dir)?;
    let workspace = create_workspace(&store)?;
    let temp_dir = workspace.path().join("release");
    files::create_public_dirs(&temp_dir)
        .map_err(staging_error("create the directory", &temp_dir))?;
    extract(&opened, &temp_dir).map_err(|error| classify_error(&error, "unpack into", &store))?;
    let root = find_release_root(&temp_dir, install, digest, DEPTH_MAX)?.ok_or_else(|| {
        let relative_path = install.program_of(Path::new(""));
        let why = format!(
            "it contains no {} with the expected digest",
            relative_path.display()
        );
        Error::Archive {
            fault: ArchiveFault::NoBinary,
            why,
        }
    })?;
    let record = root.join(ARCHIVE_DIGEST_FILE);
    // The archive itself could have a link of this name.
    remove(&record)?;
    fs::write(&record, archive_digest.to_string()).map_err(staging_error("write", &record))?;
    // Give the files the installed release's owner, check the binary, and move the release into
    // place.
    let installed = install.program_of(install.swap_path());
    let owner = fs::metadata(files::parent(&installed)).ok();
    finalize_tree(&root, &root, owner.map(|owner| (owner.uid(), owner.gid())))?;
    let file = program_in(&root, install);
    elf::check(
        &File::open(&file).map_err(staging_error("open", &file))?,
        &file,
    )?;
    files::rename_durably(&root, &release_dir).map_err(Error::Staging)?;
    remove(&store.join(TEMP_DIR_NAME))?;
    Ok(binary_path)
}

/// Creates the directory in which a release is assembled, in place of what an interrupted attempt
/// left. No other user can reach its content, even one who owns the store.
fn create_workspace(store: &Path) -> Result<guarded::Pinned, Error> {
    let path = store.join(TEMP_DIR_NAME);
    remove(&path)?;
    guarded::create_private_dir(&path).map_err(staging_error("create the directory", &path))
}

/// Like `Install::program_of`, but resolves no link, so that `guarded` can check each one.
pub(crate) fn program_in(release: &Path, install: &Install) -> PathBuf {
    let inside = install.program().strip_prefix(install.swap_path());
    release.iter().chain(inside.into_iter().flatten()).collect()
}

/// Fails if the installed release has the binary `digest` but came from another archive. The node
/// would count as up to date and keep the old files. Blocking.
pub fn check_replaceable(
    install: &Install,
    digest: &Digest,
    archive: &Digest,
) -> Result<(), Error> {
    let installed_from =
        unpacked_from(install.swap_path()).filter(|_| is_installed(install, digest));
    match installed_from.filter(|installed_from| installed_from != archive) {
        None => Ok(()),
        Some(_) => Err(Error::NotPlain {
            path: install.swap_path().to_owned(),
            why: "already has this binary, from an archive with other files; roll back first, or build a new version",
        }),
    }
}

fn is_installed(install: &Install, digest: &Digest) -> bool {
    let stored = install
        .releases_dir()
        .map(|store| store.join(digest.to_string()));
    let stored = stored.and_then(|stored| stored.canonicalize().ok());
    stored.is_some() && stored == install.swap_path().canonicalize().ok()
}

fn unpacked_from(release_dir: &Path) -> Option<Digest> {
    files::read_text(&release_dir.join(ARCHIVE_DIGEST_FILE))
        .ok()?
        .parse()
        .ok()
}

/// Copies a single binary into the store as a release of its own. Does nothing if the host has no
/// release link. Blocking.
pub fn store_binary(binary: &Path, install: &Install, digest: &Digest) -> Result<(), Error> {
    let Some(store) = install.releases_dir() else {
        return Ok(());
    };
    register_installed(install)?;
    let release = store.join(digest.to_string());
    if verify::verify(&program_in(&release, install), digest).is_ok() {
        return Ok(());
    }
    remove(&release)?;
    let workspace = create_workspace(&store)?;
    let temporary = workspace.path().join("release");
    let copy = install.program_of(&temporary);
    let directory = files::parent(&copy);
    files::create_public_dirs(directory)
        .map_err(staging_error("create the directory", directory))?;
    copy_file(binary, &copy).map_err(staging_error("copy to", &copy))?;
    // `None`: the binary gets its owner and mode when it is prepared for the swap.
    finalize_tree(&temporary, &temporary, None)?;
    files::rename_durably(&temporary, &release).map_err(Error::Staging)?;
    remove(&store.join(TEMP_DIR_NAME))
}

/// Like `fs::copy`, but throttled.
fn copy_file(from: &Path, to: &Path) -> std::io::Result<()> {
    let (source, target) = (File::open(from)?, File::create(to)?);
    target.set_permissions(source.metadata()?.permissions())?;
    copy_contents(&source, &target)
}

/// Returns the directory that the release link currently points to. Blocking.
pub fn root(install: &Install) -> Result<PathBuf, Error> {
    let link = install.swap_path();
    let metadata = fs::symlink_metadata(link).map_err(staging_error("stat", link))?;
    if !metadata.is_symlink() {
        return Err(Error::NotPlain {
            path: link.to_owned(),
            why: "is not a symbolic link; rename the directory and create a link to it at this path",
        });
    }
    guarded::canonicalize(link).map_err(staging_error("follow", link))
}

/// Adds the installed release to the store, so that a rollback can find it by digest. A directory
/// outside the store is recorded as a symbolic link. Blocking.
pub(crate) fn register_installed(install: &Install) -> Result<(), Error> {
    let Some(store) = install.releases_dir() else {
        return Ok(());
    };
    let root = root(install)?;
    let program = program_in(&root, install);
    let opened = guarded::open(&program).map_err(staging_error("open", &program))?;
    let digest = digest_of(&opened).map_err(staging_error("read", &program))?;
    files::create_public_dirs(&store).map_err(staging_error("create the directory", &store))?;
    let store_entry = store.join(digest.to_string());
    if store_entry.exists() {
        return Ok(());
    }
    // Remove a dangling link, which `exists` reports as absent.
    remove(&store_entry)?;
    guarded::entry(&store_entry)
        .and_then(|link| symlink(&root, link))
        .map_err(staging_error("create", &store_entry))?;
    files::sync_parent(&store_entry).map_err(Error::Staging)
}

/// Returns the directory of the stored release whose binary has this digest. Blocking.
pub fn release_root(digest: &Digest, install: &Install) -> Result<PathBuf, Error> {
    register_installed(install)?;
    let store = install.releases_dir().unwrap_or_default();
    let release_dir = store.join(digest.to_string());
    guarded::canonicalize(&release_dir).map_err(staging_error("follow", &release_dir))
}

/// Removes stored releases other than the installed one, the `needed` ones and the newest
/// `keep_count` of the rest. Returns how many it removed. For a directory outside the store, only
/// the link to it is removed. Blocking.
pub fn prune(
    install: &Install,
    needed: &BTreeSet<Digest>,
    keep_count: usize,
) -> Result<usize, Error> {
    let Some(store) = install.releases_dir().filter(|store| store.exists()) else {
        return Ok(0);
    };
    let installed = install.swap_path().canonicalize().ok();
    // Collect the removable releases with their change times, so that the oldest sort first.
    let mut removable = Vec::new();
    for entry in fs::read_dir(&store)
        .map_err(staging_error("list", &store))?
        .flatten()
    {
        let name = entry.file_name();
        let digest: Option<Digest> = name.to_str().and_then(|name| name.parse().ok());
        let is_used = entry.path().canonicalize().ok() == installed;
        if let (Some(digest), false) = (digest, is_used)
            && !needed.contains(&digest)
            && let Ok(metadata) = entry.path().symlink_metadata()
        {
            removable.push((metadata.ctime(), metadata.ctime_nsec(), entry.path()));
        }
    }
    removable.sort();
    let surplus = removable.len().saturating_sub(keep_count);
    removable
        .iter()
        .take(surplus)
        .try_for_each(|(_, _, path)| remove(path))?;
    // Succeeds only if the store is empty, so that nothing of ours is left behind.
    let _ = guarded::entry(&store).and_then(fs::remove_dir);
    Ok(surplus)
}

/// Searches an unpacked archive for the release's root: the directory that has the expected binary
/// at the configured relative path. Most archives wrap it in a directory named after the release.
fn find_release_root(
    directory: &Path,
    install: &Install,
    digest: &Digest,
    depth: usize,
) -> Result<Option<PathBuf>, Error> {
    let file = install.program_of(directory);
    let is_plain = fs::symlink_metadata(&file).is_ok_and(|metadata| metadata.is_file());
    if is_plain && verify::verify(&file, digest).is_ok() {
        return Ok(Some(directory.to_owned()));
    }
    if depth == 0 {
        return Ok(None);
    }
    for entry in files::entries(directory).map_err(Error::Staging)? {
        if entry.is_dir()
            && !entry.is_symlink()
            && let Some(found) = find_release_root(&entry, install, digest, depth - 1)?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Recursively sets the owner of `path` and syncs it. Rejects a symbolic link that is broken or
/// points outside `root`, because its target is not part of the verified archive.
///
/// A directory changes owner after its entries. Otherwise the new owner could replace an entry with
/// a link, and have the daemon change a file elsewhere.
fn finalize_tree(path: &Path, root: &Path, owner: Option<(u32, u32)>) -> Result<(), Error> {
    let metadata = fs::symlink_metadata(path).map_err(staging_error("stat", path))?;
    if metadata.is_dir() {
        // The database's user need not be the owner, and must be able to reach every file.
        let mode = fs::Permissions::from_mode(metadata.mode() | 0o555);
        fs::set_permissions(path, mode).map_err(staging_error("set the mode of", path))?;
        for entry in files::entries(path).map_err(Error::Staging)? {
            finalize_tree(&entry, root, owner)?;
        }
    }
    if let Some((user, group)) = owner.filter(|owner| *owner != (metadata.uid(), metadata.gid())) {
        lchown(path, Some(user), Some(group)).map_err(staging_error("set the owner of", path))?;
    }
    if metadata.is_symlink() {
        let is_inside = path.canonicalize().is_ok_and(|target| {
            let root = root.canonicalize();
            root.is_ok_and(|root| target.starts_with(root))
        });
        return if is_inside {
            Ok(())
        } else {
            Err(Error::Archive {
                fault: ArchiveFault::PathEscape,
                why: format!(
                    "{} is a broken link or points outside the release directory",
                    path.display()
                ),
            })
        };
    }
    let opened = File::open(path).map_err(staging_error("open", path))?;
    opened.sync_all().map_err(staging_error("sync", path))
}

fn remove(path: &Path) -> Result<(), Error> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => guarded::entry(path)
            .and_then(fs::remove_dir_all)
            .map_err(staging_error("remove", path)),
        Ok(_) => files::remove_durably(path).map_err(Error::Staging),
        Err(_) => Ok(()),
    }
}
