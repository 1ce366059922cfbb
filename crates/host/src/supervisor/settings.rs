//! The settings of the supervisor, the separate process that keeps the database running. They come
//! only from the host's configuration file, never from the network.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_managers::StopSignal;
use aegis_updates_host_os::{Install, Launch, Owner, ResourceLimits};
use aegis_updates_model::base::digest::Digest;
use serde::{Deserialize, Serialize};

/// What the supervisor runs, and how. `Debug` omits most fields, because the environment can hold
/// secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SupervisorSettings {
    /// The supervisor's own directory, not the database's. It holds the control socket, the state file and
    /// the list of binaries that the supervisor may start without a request from the daemon.
    pub data_dir: PathBuf,
    pub install_path: PathBuf,
    /// For a release that consists of several files, the symbolic link to the installed release's
    /// directory. `None` if a release is a single binary.
    #[serde(default)]
    pub release_link: Option<PathBuf>,
    /// The directory of previous binaries, each named by its digest.
    pub backups: PathBuf,
    /// The directory of downloaded binaries, each named by its digest. A newly downloaded binary is only
    /// here, and not yet in `backups`.
    #[serde(default)]
    pub artifacts: PathBuf,
    /// The database's port, used to recognize a database that the supervisor did not start.
    pub port: Option<u16>,
    /// The arguments, without the program name.
    pub arguments: Vec<String>,
    /// The complete environment. Nothing is inherited.
    pub environment: BTreeMap<String, String>,
    pub working_dir: PathBuf,
    /// The database's data directory, if known.
    #[serde(default)]
    pub database_dir: Option<PathBuf>,
    pub log: PathBuf,
    /// The size limit of each log file, in bytes.
    pub log_size_max: u64,
    /// The number of log files to keep, including the current one.
    pub logs_kept: u32,
    /// How long the supervisor waits for a start request after the daemon has had the database stopped.
    /// That request normally follows within moments, so after this long the supervisor presumes that the
    /// daemon is dead, and starts the database itself.
    #[serde(rename = "back_after")]
    pub auto_start_after: Duration,
    #[serde(default)]
    pub stop_signal: StopSignal,
    /// Whether to send SIGKILL if a stop times out. Killing the database while it is saving loses data.
    pub kill_after_stop_timeout: bool,
    /// Whether the supervisor stops the database cleanly before it exits on a signal. This is for a
    /// supervisor that is a container's PID 1, whose exit kills all other processes.
    #[serde(default)]
    pub foreground: bool,
    /// The user that the database runs as. `None` means the supervisor's own user.
    pub owner: Option<Owner>,
    pub limits: ResourceLimits,
}

impl fmt::Debug for SupervisorSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SupervisorSettings")
            .field("install_path", &self.install_path)
            .finish_non_exhaustive()
    }
}

impl SupervisorSettings {
    /// Returns the default settings for a database that is started as `install_path arguments…`.
    pub fn new(data_dir: PathBuf, install_path: PathBuf, arguments: Vec<String>) -> Self {
        Self {
            working_dir: data_dir.clone(),
            log: data_dir.join("database.log"),
            backups: data_dir.join("backups"),
            artifacts: data_dir.join("artifacts"),
            data_dir,
            install_path,
            release_link: None,
            database_dir: None,
            port: None,
            arguments,
            environment: BTreeMap::new(),
            log_size_max: 50 << 20,
            logs_kept: 5,
            auto_start_after: Duration::from_secs(60),
            stop_signal: StopSignal::default(),
            kill_after_stop_timeout: false,
            foreground: false,
            owner: None,
            limits: ResourceLimits::default(),
        }
    }

    pub fn install(&self) -> Install {
        Install::new(self.install_path.clone(), self.release_link.clone())
    }

    /// Returns the paths at which the binary with this digest may be stored. A release of several files has
    /// a directory of its own, named by the digest. A single binary is in `backups` or `artifacts`.
    pub fn stored_paths(&self, digest: &Digest) -> Vec<PathBuf> {
        let (install, name) = (self.install(), digest.to_string());
        match install.releases_dir() {
            Some(releases) => vec![install.program_of(&releases.join(name))],
            None => vec![self.backups.join(&name), self.artifacts.join(&name)],
        }
    }

    /// Returns the subset of these settings with which the database's process is created.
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
