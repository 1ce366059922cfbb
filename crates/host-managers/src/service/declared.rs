//! What a process manager would start the database with.

use std::path::PathBuf;

use aegis_updates_host_os::Launch;
use aegis_updates_model::settings::Edit;

use super::pm2::StoredApp;

pub enum Declared {
    Nothing,
    Unit(Box<UnitStart>),
    Pm2(Box<StoredApp>),
}

impl Declared {
    /// Returns how the manager would start the database with the settings that it has now, if that is
    /// known. `running` supplies what the manager does not report.
    pub fn into_launch(self, running: &Launch) -> Option<Launch> {
        match self {
            Self::Nothing => None,
            Self::Unit(start) => start.launch.ok(),
            Self::Pm2(stored) => Some(stored.launch(running, &Edit::default())),
        }
    }
}

#[non_exhaustive]
pub struct UnitStart {
    pub unit: String,
    pub launch: Result<Launch, Hidden>,
    /// The unit has changed on disk, and systemd has not loaded it.
    pub needs_reload: bool,
    /// The `LaunchInputs` that have changed since the database started.
    pub changed_inputs: Vec<String>,
}

/// Why the settings of the next start cannot be determined.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Hidden {
    #[error("a wrapper starts the database")]
    Wrapper,
    #[error("the new ones could name a directory that the rehearsal does not isolate")]
    UnknownFlags,
    #[error("the daemon cannot read or parse {}, which systemd expects in UTF-8 without a byte order mark", .0.display())]
    UnreadableFile(PathBuf),
    /// systemd would refuse the start.
    #[error("its EnvironmentFile= {} does not exist", .0.display())]
    MissingFile(PathBuf),
}
