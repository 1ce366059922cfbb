//! What a supervisor must know, from the host's own configuration and never from the network.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::install::Install;
use crate::process::launch::Launch;
use crate::session::{Owner, ResourceLimits};

/// Its environment holds secrets, so it is not printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The updater's own data directory: control socket, pid file, list of allowed binaries.
    pub data_dir: PathBuf,
    pub install_path: PathBuf,
    /// See `Install`.
    #[serde(default)]
    pub release_link: Option<PathBuf>,
    /// Binaries that ran here, by digest.
    pub backups: PathBuf,
    /// The database's, by which one that somebody else started is known.
    pub port: Option<u16>,
    /// Without the program itself.
    pub arguments: Vec<String>,
    /// All that the database gets; nothing is inherited.
    pub environment: BTreeMap<String, String>,
    pub working_dir: PathBuf,
    pub log: PathBuf,
    /// In bytes, for each log file.
    pub log_size_max: u64,
    /// The one being written included.
    pub logs_kept: u32,
    /// Between a stop and its start lies a moment. Who stopped a database and says no more for so long is gone, and it
    /// comes back.
    pub back_after: Duration,
    /// SIGKILL when a stop took longer than its timeout. A kill during the save loses data.
    pub kill_after_stop_timeout: bool,
    /// Told to end, it stops the database first. Of a container's first process, with which all others are killed.
    #[serde(default)]
    pub foreground: bool,
    /// Absent: the supervisor's own user.
    pub owner: Option<Owner>,
    pub limits: ResourceLimits,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("install_path", &self.install_path)
            .finish_non_exhaustive()
    }
}

impl Settings {
    /// SURFACE's defaults for a database that is started as `install_path arguments…`.
    pub fn new(data_dir: PathBuf, install_path: PathBuf, arguments: Vec<String>) -> Self {
        Self {
            working_dir: data_dir.clone(),
            log: data_dir.join("database.log"),
            backups: data_dir.join("backups"),
            data_dir,
            install_path,
            release_link: None,
            port: None,
            arguments,
            environment: BTreeMap::new(),
            log_size_max: 50 << 20,
            logs_kept: 5,
            back_after: Duration::from_secs(60),
            kill_after_stop_timeout: false,
            foreground: false,
            owner: None,
            limits: ResourceLimits::default(),
        }
    }

    pub fn install(&self) -> Install {
        Install::new(self.install_path.clone(), self.release_link.clone())
    }

    /// Where a program lies that ran here before.
    pub fn kept(&self, program: &Digest) -> PathBuf {
        let (install, name) = (self.install(), program.to_string());
        match install.releases() {
            Some(releases) => install.program_of(&releases.join(name)),
            None => self.backups.join(name),
        }
    }

    /// As a database is started now.
    pub fn launch(&self) -> Launch {
        Launch {
            arguments: self.arguments.clone(),
            environment: self.environment.clone(),
            working_dir: self.working_dir.clone(),
            owner: self.owner.clone(),
            limits: self.limits,
        }
    }
}
