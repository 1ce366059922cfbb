//! Moves a database from a binary that several nodes share to its own copy.
//!
//! 1. `adopt` copies the running binary to the install path.
//! 2. Before the first swap, the root helper applies a `Relocation`: it points the manager's saved
//!    configuration at that copy. A reboot now starts the same release from the new path.
//! 3. The update's restart starts the install path.
//!
//! The shared file can therefore be started only until another release first runs. It is never
//! replaced or locked.

use std::fs::File;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::detect::{DetectedManager, detect_manager};
use super::{Systemd, pm2, proc, systemd};
use crate::binary::install::attributes;
use crate::installation::install::{Install, resolve};
use crate::storage::files::{self, describe, io_context};

/// A service whose saved configuration must name the install path.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Relocation {
    Pm2 { name: String, home: PathBuf },
    Systemd { unit: String },
}

/// A move that is not known to be complete.
#[non_exhaustive]
pub struct PendingRelocation {
    pub relocation: Relocation,
    /// Whether the running manager already starts the install path.
    pub is_loaded: bool,
}

impl Relocation {
    /// Changes the saved configuration durably, without a restart. Safe to repeat.
    pub(crate) async fn apply(self, install: &Install) -> Result<(), String> {
        if !install.program().is_file() {
            return Err("that file is missing; copy the running binary there".to_owned());
        }
        match self {
            Self::Pm2 { name, home } => pm2::dump::set_program(&home, &name, install).await,
            Self::Systemd { unit } => Systemd::new(&unit).set_program(install).await,
        }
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
    let path = install_path.to_owned();
    files::run_blocking(move || {
        if path.exists() {
            return Ok(());
        }
        let temporary = files::sibling_path(&path, ".", ".copying");
        let failed = |error| describe(io_context("copy the running binary to", &path)(error));
        let copy = || {
            files::create_public_dirs(files::parent(&path)).map_err(failed)?;
            files::remove_durably(&temporary).map_err(describe)?;
            let mut running = proc::open_executable(pid).map_err(failed)?;
            let mut file = File::create_new(&temporary).map_err(failed)?;
            std::io::copy(&mut running, &mut file).map_err(failed)?;
            attributes::preserve(&running, &file, &path).map_err(|error| error.to_string())?;
            // This also makes the new directories durable.
            rustix::fs::syncfs(&file).map_err(|errno| failed(errno.into()))?;
            files::rename_durably(&temporary, &path).map_err(describe)
        };
        copy().inspect_err(|_| drop(std::fs::remove_file(&temporary)))
    })
    .await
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
