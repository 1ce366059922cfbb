//! The start lock prevents the installed binary from starting early by removing its execute
//! permission.
//!
//! It is used when the start must wait for a data copy, a restore or a hard fork. It works under
//! every process manager, survives a reboot and holds while the daemon is down. A lock file next to
//! the binary records the mode to restore. All functions here block.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use rustix::fs::OFlags;

use crate::installation::install::Install;
use crate::storage::files::{Error, io_context};
use crate::storage::{files, guarded};

const EXECUTE_BITS: u32 = 0o111;

/// Whether the lock file exists and the installed binary is not executable.
pub fn is_locked(install: &Install) -> bool {
    let is_not_executable = |mode| mode & EXECUTE_BITS == 0;
    lock_file_path(install).exists() && installed_mode(install).is_some_and(is_not_executable)
}

/// Locks or unlocks `next`, the file that is about to be installed, and returns whether its mode
/// changed. `next` inherited the mode of the installed binary, which may itself be locked.
pub fn set_locked(install: &Install, next: &File, locked: bool) -> Result<bool, Error> {
    let path = install.program();
    let current_mode = next.metadata().map_err(io_context("stat", path))?;
    let current_mode = current_mode.permissions().mode() & 0o7777;
    // Take the unlocked mode from whichever file is still executable, or else from the lock file.
    let modes = [Some(current_mode), installed_mode(install)];
    let unlocked_mode = match modes
        .into_iter()
        .flatten()
        .find(|mode| mode & EXECUTE_BITS != 0)
    {
        Some(mode) => mode,
        None => saved_mode(install)?.unwrap_or(current_mode),
    };
    let target_mode = if locked {
        unlocked_mode & !EXECUTE_BITS
    } else {
        unlocked_mode
    };
    if locked {
        let text = format!(
            "{unlocked_mode:o}\naegis-updates restores this mode on {} when the database is allowed to start.\n\
             Run `aegis-updates status` to see what it is waiting for.\n",
            path.display()
        );
        files::write_durably(&lock_file_path(install), text.as_bytes(), 0o644)?;
    }
    if target_mode != current_mode {
        set_mode(next, target_mode).map_err(io_context("set the mode of", path))?;
    }
    Ok(target_mode != current_mode)
}

/// Locks the binary that is already installed.
pub fn lock(install: &Install) -> Result<(), Error> {
    let path = install.program();
    set_locked(
        install,
        &guarded::open_to_modify(path, OFlags::RDONLY).map_err(io_context("open", path))?,
        true,
    )
    .map(drop)
}

/// Restores the installed binary's execute permission and removes the lock file.
pub fn unlock(install: &Install) -> Result<(), Error> {
    if let Some(mode) = saved_mode(install)?.filter(|_| is_locked(install)) {
        let path = install.program();
        let unlocked =
            guarded::open_to_modify(path, OFlags::RDONLY).and_then(|file| set_mode(&file, mode));
        unlocked.map_err(io_context("set the mode of", path))?;
    }
    remove_stale_lock_file(install)
}

/// Removes the lock file if the lock was released or never took effect.
pub fn remove_stale_lock_file(install: &Install) -> Result<(), Error> {
    if lock_file_path(install).exists() && !is_locked(install) {
        files::remove_durably(&lock_file_path(install))
    } else {
        Ok(())
    }
}

fn set_mode(file: &File, mode: u32) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()
}

pub fn installed_mode(install: &Install) -> Option<u32> {
    let installed = install.program().metadata().ok()?;
    Some(installed.permissions().mode() & 0o7777)
}

pub fn lock_file_path(install: &Install) -> PathBuf {
    files::sibling_path(install.swap_path(), "", ".locked-by-aegis-updates")
}

/// Returns the mode to restore. Only the execute bits are taken from the lock file, so write access
/// to that file cannot be used to set other bits, such as set-UID.
fn saved_mode(install: &Install) -> Result<Option<u32>, Error> {
    let text = files::read_if_present(&lock_file_path(install))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let recorded_mode = text
        .lines()
        .next()
        .and_then(|line| u32::from_str_radix(line, 8).ok());
    let modes = recorded_mode.zip(installed_mode(install));
    Ok(modes.map(|(recorded_mode, installed)| installed | recorded_mode & EXECUTE_BITS))
}
