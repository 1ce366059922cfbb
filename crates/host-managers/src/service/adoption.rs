//! What `adopt` needs to know about a database's process manager: how far to trust it, how to describe
//! it, and which configuration keys select it.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::Launch;

use super::detect::DetectedManager;
use super::pm2::{self, App};
use super::systemd::credentials;

/// What a service adds to a new node's configuration.
pub struct AdoptedService {
    /// The keys of the `[database]` table, with their values.
    pub keys: Vec<(&'static str, String)>,
    /// The path and contents of a file with the service's declared settings, with which the first plan
    /// compares them.
    pub baseline: Option<(PathBuf, String)>,
    /// A line to show the user.
    pub note: Option<String>,
}

impl DetectedManager {
    /// Returns `None` unless `is_service` is true. `launch` and `binary` are those of the running
    /// database, and `config` is the path of the node's configuration file. Blocking.
    pub fn adopt(&self, launch: &Launch, binary: &Path, config: &Path) -> Option<AdoptedService> {
        match self {
            Self::Systemd { unit } => Some(AdoptedService {
                keys: vec![("manager", "systemd".to_owned()), ("unit", unit.clone())],
                baseline: None,
                note: None,
            }),
            Self::Pm2 { name, home } => {
                let app = App {
                    name: name.clone(),
                    home: home.clone(),
                };
                Some(pm2::adoption::adopt(&app, launch, binary, config))
            }
            Self::Builtin | Self::Other { .. } | Self::Unmanaged | Self::InsideUnit { .. } => None,
        }
    }

    /// Explains why the database on `port` cannot be adopted, if its manager is not supported.
    pub fn adoption_obstacle(&self, port: u16) -> Option<String> {
        let Self::Other { program } = self else {
            return None;
        };
        Some(format!(
            "the database on port {port} is managed by `{program}`, which `adopt` does not support. Nothing was \
             changed. Run it in a system unit or under PM2, or write the configuration manually with \
             database.manager = \"command\"; `aegis-updates config example` prints a template"
        ))
    }

    /// Tells the user what manages the database now, and what will after the adoption.
    pub fn describe(&self) -> String {
        const UNMANAGED: &str =
            "Once the daemon is running, it will restart the database after a crash.";
        match self {
            Self::Systemd { unit } => {
                format!("It is managed by systemd ({unit}), which will continue to manage it.")
            }
            Self::Pm2 { name, .. } => {
                format!("It is managed by PM2 ({name}), which will continue to manage it.")
            }
            Self::Builtin => "It is managed by the built-in supervisor.".to_owned(),
            Self::Other { program } => format!("It is managed by `{program}`."),
            Self::Unmanaged => format!("It has no process manager. {UNMANAGED}"),
            Self::InsideUnit { unit } => format!(
                "It runs inside {unit}, but that unit does not appear to have started it. {UNMANAGED} If {unit} does \
                 manage it, set database.manager = \"systemd\" and database.unit = \"{unit}\"."
            ),
        }
    }

    /// Returns the names and paths that were read from the process itself, so that its user chose them.
    pub fn claimed_names(&self) -> Vec<PathBuf> {
        match self {
            Self::Pm2 { name, home } => vec![name.into(), home.clone()],
            _ => Vec::new(),
        }
    }

    /// Whether only root can have created the service.
    pub fn is_defined_by_root(&self) -> bool {
        matches!(self, Self::Systemd { .. })
    }

    /// Returns the service's name if it can hold several databases, which then restart together.
    pub fn restart_group(&self) -> Option<&str> {
        match self {
            Self::Systemd { unit } => Some(unit),
            _ => None,
        }
    }

    /// Whether the daemon can restart a database that has overwritten its arguments with a process title.
    pub fn supports_process_title(&self) -> bool {
        matches!(self, Self::Systemd { .. })
    }
}

/// Returns the path at which other processes find the file that process `pid` reads at `path`. Only
/// the unit can see a file from `LoadCredential=`. Blocking.
pub fn path_outside_service(pid: u32, path: PathBuf) -> PathBuf {
    credentials::sources(pid).remove(&path).unwrap_or(path)
}
