//! Errors from finding, stopping or starting the database's process, and their failure classes.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_os::files;
use aegis_updates_model::base::failure::Class;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(files::Error),
    #[error(
        "the supervisor (run-database) in {} is not responding; see its log in that directory",
        .data_dir.display()
    )]
    NoSupervisor {
        data_dir: PathBuf,
        source: io::Error,
    },
    #[error(
        "the database is still running {timeout:?} after it was asked to stop; it was not killed. See its log for the cause. If it hangs, kill it with SIGKILL, which loses its unsaved writes, and repeat the command"
    )]
    StillStopping { timeout: Duration },
    #[error("refused to start the database: {why}")]
    NotAllowed { why: String },
    #[error("failed to start the database: {why}")]
    StartFailed { why: String },
    /// An external process manager could not be queried, failed a request or is misconfigured.
    #[error("{manager}: {why}")]
    Manager { manager: String, why: String },
    /// Another process listens on the database's port. The daemon neither stops it nor starts a
    /// second database beside it.
    #[error(
        "port {port} is in use by {}, but `database.install_path` is {}; nothing was changed. If that process is \
         the database, configure the path of its binary. Otherwise, configure the correct port",
        describe_port_owner(.pid, .executable),
        .install_path.display()
    )]
    ForeignDatabase {
        port: u16,
        pid: Option<u32>,
        executable: Option<PathBuf>,
        install_path: PathBuf,
    },
}

impl Error {
    pub fn manager(manager: impl Into<String>, why: impl Into<String>) -> Self {
        let (manager, why) = (manager.into(), why.into());
        Self::Manager { manager, why }
    }

    /// Returns the failure class that is reported to the cluster.
    pub fn class(&self) -> Class {
        match self {
            Self::Io(error) if error.is_disk_full() => Class::DiskFull,
            // The database saves its data on shutdown, so a stop that hangs is a failed flush.
            Self::StillStopping { .. } => Class::FlushFailed,
            Self::NotAllowed { .. } => Class::ApplyFailed,
            Self::Io(_)
            | Self::NoSupervisor { .. }
            | Self::StartFailed { .. }
            | Self::Manager { .. }
            | Self::ForeignDatabase { .. } => Class::LauncherActivationFailed,
        }
    }
}

fn describe_port_owner(pid: &Option<u32>, executable: &Option<PathBuf>) -> String {
    match (pid, executable) {
        (Some(pid), Some(path)) => format!("process {pid} ({})", path.display()),
        (Some(pid), None) => format!("process {pid}"),
        (None, _) => "a process that this user cannot inspect".to_owned(),
    }
}
