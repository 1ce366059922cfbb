//! Moves a database from a binary that several nodes share to its own copy.
//!
//! 1. `adopt` copies the running binary to the install path, and the daemon keeps that copy current.
//! 2. After the rehearsals, the root helper applies a `Relocation`: it points the manager's saved
//!    configuration at that copy. A reboot now starts the same release from the new path.
//! 3. The update's restart starts the install path.
//!
//! The shared file is never locked. `crate::shared_binary` replaces it once every node has moved.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use aegis_updates_fail_point::fail_point;
use rustix::fs::StatVfsMountFlags;
use serde::{Deserialize, Serialize};

use super::detect::{DetectedManager, detect_manager};
use super::{ChangeError, Systemd, pm2, proc, systemd};
use crate::binary::install::{attributes, start_lock};
use crate::installation::install::{Install, resolve};
use crate::storage::files::{self, describe, io_context};

/// A service whose saved configuration must name the install path.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Relocation {
    Pm2 { name: String, home: PathBuf },
    Systemd { unit: String },
}

impl Relocation {
    /// Whether only the node's restart remains of the move. Blocking.
    pub(crate) fn is_saved(&self, install: &Install) -> bool {
        match self {
            Self::Pm2 { name, home } => pm2::dump::has_left_shared(home, name, install),
            // systemd's saved configuration is the loaded one.
            Self::Systemd { .. } => false,
        }
    }

    /// Fails unless the service could execute the install path. Changes nothing.
    pub(crate) async fn check(
        &self,
        install: &Install,
        probe: &[String],
    ) -> Result<(), ChangeError> {
        match self {
            // An earlier check allowed the update that took the lock.
            _ if start_lock::is_locked(install) => Ok(()),
            Self::Pm2 { name, home } => pm2::dump::check_executable(home, name, install),
            Self::Systemd { unit } => Systemd::new(unit).check_bind(install, probe).await,
        }
    }

    /// Changes the saved configuration durably, without a restart. Safe to repeat.
    pub(crate) async fn apply(
        &self,
        install: &Install,
        probe: &[String],
    ) -> Result<(), ChangeError> {
        self.check(install, probe).await?;
        fail_point("move.copied");
        match self {
            Self::Pm2 { name, home } => pm2::dump::set_program(home, name, install).await?,
            Self::Systemd { unit } => Systemd::new(unit).bind(install).await?,
        }
        fail_point("move.saved");
        Ok(())
    }
}

/// Fails unless PM2 or systemd runs process `pid` without a wrapper. Blocking.
pub fn check_movable(pid: u32) -> Result<(), String> {
    let program = match detect_manager(pid) {
        DetectedManager::Pm2 { .. } => proc::environment(pid)
            .and_then(|mut variables| variables.remove("pm_exec_path"))
            .map(PathBuf::from),
        DetectedManager::Systemd { unit } => systemd::program::query(&unit),
        _ => return Err("the database runs under neither PM2 nor systemd".to_owned()),
    };
    match program.as_deref() {
        Some(program) if proc::is_executing(pid, &[resolve(program)]) => Ok(()),
        program => Err(describe_unmovable(program)),
    }
}

/// Explains why a service cannot be moved if its `program` is not the database's binary.
pub(super) fn describe_unmovable(program: Option<&Path>) -> String {
    let Some(program) = program else {
        return "the process manager does not report which program it starts".to_owned();
    };
    format!(
        "the database is started through {}, so the path of its binary cannot be changed automatically",
        program.display()
    )
}

/// Copies the binary that process `pid` runs, with its owner and mode. An existing `install_path`
/// is kept, because it may hold a later release.
pub async fn copy_running_binary(pid: u32, install_path: &Path) -> Result<(), String> {
    if install_path.exists() {
        return Ok(());
    }
    let path = install_path.to_owned();
    let copied = files::run_blocking(move || install_running_binary(pid, &path));
    copied.await.map_err(describe)
}

/// Atomically replaces `path` with the binary that process `pid` runs. Blocking.
pub(crate) fn install_running_binary(pid: u32, path: &Path) -> Result<(), files::Error> {
    let temporary = files::sibling_path(path, ".", ".copying");
    let copy = || {
        files::create_public_dirs(files::parent(path))?;
        let mut running = proc::open_executable(pid)?;
        let is_privileged = attributes::is_privileged(&running, path).map_err(io::Error::other)?;
        if is_privileged && !is_trusted_mount(pid, &running)? {
            return Err(io::Error::other(UntrustedPrivileges));
        }
        let mut file = files::create_exclusive(&temporary, 0o600)?;
        io::copy(&mut running, &mut file)?;
        attributes::preserve(&running, &file, path).map_err(io::Error::other)?;
        // This also makes the new directories durable.
        Ok(rustix::fs::syncfs(&file)?)
    };
    copy()
        .map_err(io_context("copy the running binary to", path))
        .and_then(|()| files::rename_durably(&temporary, path))
        .inspect_err(|_| drop(std::fs::remove_file(&temporary)))
}

#[derive(Debug, thiserror::Error)]
#[error("it has set-ID bits or capabilities that its own mount does not grant; remove them")]
struct UntrustedPrivileges;

/// Any user can create a set-UID root file on a mount of their own, where it has no effect.
fn is_trusted_mount(pid: u32, executable: &File) -> io::Result<bool> {
    let namespace = |pid| std::fs::read_link(format!("/proc/{pid}/ns/user")).ok();
    let flags = rustix::fs::fstatvfs(executable)?.f_flag;
    Ok(namespace(pid) == namespace(std::process::id())
        && !flags.contains(StatVfsMountFlags::NOSUID))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_program_is_not_called_a_wrapper() {
        assert!(describe_unmovable(None).contains("does not report"));
        assert!(describe_unmovable(Some(Path::new("/run.sh"))).contains("through /run.sh"));
    }
}
