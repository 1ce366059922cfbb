//! Moves a database from a binary that several nodes share to its own copy.
//!
//! 1. `adopt` copies the running binary to the install path, and the daemon keeps that copy current.
//! 2. After the rehearsals, the root helper applies a `Relocation`: it points the manager's saved
//!    configuration at that copy. A reboot now starts the same release from the new path.
//! 3. The update's restart starts the install path.
//!
//! The shared file is never locked. `aegis_updates_host::shared_binary` replaces it once every node has moved.

use std::path::{Path, PathBuf};

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_os::{Install, proc, resolve_install_path, start_lock};
use anyhow::bail;
use serde::{Deserialize, Serialize};

use super::detect::{DetectedManager, detect_manager};
use super::pm2;
use crate::service::change::ChangeError;
use crate::service::systemd::Systemd;

/// A service whose saved configuration must name the install path.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Relocation {
    Pm2 { name: String, home: PathBuf },
    Systemd { unit: String },
}

impl Relocation {
    /// Whether only the node's restart remains of the move. Blocking.
    pub fn is_saved(&self, install: &Install) -> bool {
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

/// Fails unless a plan can make the manager of process `pid` start another file. systemd mounts that
/// file for any wrapper, but PM2 must name the binary itself. Blocking.
pub fn check_movable(pid: u32) -> anyhow::Result<()> {
    let program = match detect_manager(pid) {
        DetectedManager::Systemd { .. } => return Ok(()),
        DetectedManager::Pm2 { name, home } => pm2::started_binary(&pm2::App { name, home }),
        DetectedManager::Other { program } => bail!("the database is managed by `{program}`"),
        DetectedManager::Builtin
        | DetectedManager::Unmanaged
        | DetectedManager::InsideUnit { .. } => {
            bail!("the database runs under neither PM2 nor systemd")
        }
    };
    match program.as_deref() {
        Some(program) if proc::is_executing(pid, &[resolve_install_path(program)]) => Ok(()),
        program => bail!(describe_unmovable(program)),
    }
}

/// Explains why a service cannot be moved if its `program` is not the database's binary.
pub(crate) fn describe_unmovable(program: Option<&Path>) -> String {
    let Some(program) = program else {
        return "the process manager does not report which program it starts".to_owned();
    };
    format!(
        "the database is started through {}, so the path of its binary cannot be changed automatically",
        program.display()
    )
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
