//! The service that a node's configuration names. Unlike a detected one, it need not be running.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::shell_quote;

use super::detect::DetectedManager;
use super::pm2::ecosystem::EcosystemFile;
use super::pm2::{Pm2, pm2_shell_command};
use super::relocation::Relocation;

/// A service of a process manager that has a dedicated backend.
///
/// Its name is missing only from an invalid configuration, which `doctor` and `leave` also accept.
pub enum ConfiguredService {
    Systemd {
        unit: Option<String>,
    },
    Pm2 {
        name: Option<String>,
        home: Option<PathBuf>,
    },
}

impl ConfiguredService {
    fn name(&self) -> Option<&str> {
        match self {
            Self::Systemd { unit: name } | Self::Pm2 { name, .. } => name.as_deref(),
        }
    }

    /// Returns whether `detected` is this service.
    pub fn is(&self, detected: &DetectedManager) -> bool {
        let service = self.name().unwrap_or_default();
        match (self, detected) {
            (Self::Systemd { .. }, DetectedManager::Systemd { unit }) => {
                unit.trim_end_matches(".service") == service.trim_end_matches(".service")
            }
            (Self::Pm2 { home, .. }, DetectedManager::Pm2 { name, home: found }) => {
                name == service && home.as_ref().is_none_or(|it| it == found)
            }
            _ => false,
        }
    }

    /// Identifies the service's saved configuration. Returns `None` if a key for that is not set.
    pub fn into_relocation(self) -> Option<Relocation> {
        Some(match self {
            Self::Systemd { unit } => Relocation::Systemd { unit: unit? },
            Self::Pm2 { name, home } => Relocation::Pm2 {
                name: name?,
                home: home?,
            },
        })
    }

    /// Returns the command with which an operator starts the stopped database. Blocking.
    pub fn start_command(&self) -> String {
        let name = self.quoted_name();
        match self {
            Self::Systemd { .. } => format!("systemctl start {name}"),
            Self::Pm2 { home, .. } => format!("{} start {name}", pm2_command(home.as_deref())),
        }
    }

    /// Returns the command that shows the database's log. Blocking.
    pub fn log_command(&self) -> String {
        let name = self.quoted_name();
        match self {
            Self::Systemd { .. } => format!("journalctl -u {name}"),
            Self::Pm2 { home, .. } => format!("{} logs {name}", pm2_command(home.as_deref())),
        }
    }

    fn quoted_name(&self) -> String {
        shell_quote(self.name().unwrap_or("NAME"))
    }

    /// Returns a warning while the service's kill timeout is not the operator's.
    pub async fn kill_timeout_warning(self, ecosystem: Option<EcosystemFile>) -> Option<String> {
        let Self::Pm2 { name, home } = self else {
            return None;
        };
        let pm2 = Pm2::new(name?, home?).with_ecosystem(ecosystem);
        pm2.kill_timeout_warning().await
    }
}

fn pm2_command(home: Option<&Path>) -> String {
    home.map_or_else(|| "pm2".to_owned(), pm2_shell_command)
}
