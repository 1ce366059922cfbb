//! The changes that a plan makes to the database's service. The root helper applies them, because
//! the daemon's sandbox makes the process manager's files read-only.

use std::path::PathBuf;

use aegis_updates_host_os::{Install, files};
use aegis_updates_model::settings::Edit;
use serde::{Deserialize, Serialize};

use super::pm2::{App, dump, saved_entry};
use super::relocation::Relocation;
use super::systemd::stop_guard::StopGuard;
use crate::error::Error;
use crate::service::systemd::Systemd;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ServiceChange {
    Move(Relocation),
    GuardStop { unit: String, guard: StopGuard },
    RemoveStopGuard { unit: String },
    SaveEdit(App, Edit),
    SaveStart(App),
    RestoreSaved(App),
}

/// What the service still lacks for a planned restart.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ServiceNeeds {
    /// The running manager would start the shared binary.
    pub starts_shared: bool,
    /// Set if the manager would do so now or after a reboot.
    pub relocation: Option<Relocation>,
    pub stop_guard: Option<ServiceChange>,
    /// The database stays down after a signal, so every restart is the manager's.
    pub stops_through_manager: bool,
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    #[error("{0}: {cause}", cause = .0.source)]
    Io(#[from] files::Error),
    #[error(transparent)]
    Manager(#[from] Error),
    #[error("{unit} has changed on disk; run `systemctl daemon-reload`")]
    EditNotLoaded { unit: String },
    #[error("PM2 is not running in {}", .home.display())]
    NoPm2 { home: PathBuf },
    #[error(
        "user {user} cannot execute {}, this node's copy of the shared binary; check the modes of its directories, \
         and that its file system is not mounted with noexec",
        .path.display()
    )]
    NotExecutable { user: u32, path: PathBuf },
    #[error(
        "{unit} cannot start {own} in place of the shared binary, because {why}. Correct that, or set the program in \
         its ExecStart= to that path and run `systemctl daemon-reload`",
        own = .own.display()
    )]
    CannotBind {
        unit: String,
        own: PathBuf,
        why: BindObstacle,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BindObstacle {
    #[error("a path has a character that a unit cannot hold")]
    UnusualPath,
    #[error("the prefix + exempts ExecStart= from mounts")]
    Privileged,
    #[error("an ExecStartPre= without the prefix + replaces the binary")]
    ChangesBinary,
    #[error("systemd cannot mount it")]
    NoMount,
    #[error("its mode or its file system does not let the unit execute it")]
    NotExecutable,
    #[error("another drop-in resets its bind mounts")]
    Overridden,
}

impl ServiceChange {
    pub fn extends_stop_timeout(&self) -> bool {
        matches!(self, Self::GuardStop { guard, .. } if *guard == StopGuard::LongerTimeout)
    }

    /// Whether the manager's cached status is outdated afterwards. A query of PM2 is slow, and an edit
    /// of its saved list does not change the result.
    pub fn changes_status(&self) -> bool {
        !matches!(
            self,
            Self::Move(Relocation::Pm2 { .. }) | Self::RestoreSaved(_)
        )
    }

    /// Fails if `apply` would. Changes nothing. `probe` are the arguments with which the database's
    /// binary exits at once.
    pub async fn check(&self, install: &Install, probe: &[String]) -> Result<(), ChangeError> {
        match self {
            Self::Move(relocation) => relocation.check(install, probe).await,
            Self::GuardStop { unit, .. } => Systemd::new(unit).check_reloadable().await,
            Self::RemoveStopGuard { .. }
            | Self::SaveEdit(..)
            | Self::SaveStart(_)
            | Self::RestoreSaved(_) => Ok(()),
        }
    }

    /// Restarts nothing, and is safe to repeat.
    pub async fn apply(&self, install: &Install, probe: &[String]) -> Result<(), ChangeError> {
        match self {
            Self::Move(relocation) => relocation.apply(install, probe).await,
            Self::GuardStop { unit, guard } => Systemd::new(unit).guard_stop(*guard, install).await,
            Self::RemoveStopGuard { unit } => Systemd::new(unit).remove_stop_guard().await,
            Self::SaveEdit(app, edit) => dump::save_edit(app, edit).await,
            Self::SaveStart(app) => dump::save_start(app).await,
            Self::RestoreSaved(app) => saved_entry::restore(app, install).await.map(drop),
        }
    }
}
