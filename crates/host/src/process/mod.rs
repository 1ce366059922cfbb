//! Finds, stops and starts the database's process through its process manager.
//!
//! The executor sees only the `ProcessManager` trait, which has two implementations:
//!
//! - `ExternalManager` leaves the database under systemd, PM2 or configured commands. Each of these
//!   implements the smaller `ServiceBackend` trait.
//! - `BuiltinManager` is the client of the built-in supervisor, for a database that has no other
//!   process manager.
//!
//! `detect` identifies the manager of a running database, and `proc` reads process and socket
//! information from `/proc`. The host state machine decides when to stop the database and which
//! binary to start.

mod command;
mod error;
mod idle;
pub mod keeper;
pub mod launch;
mod outside;
pub mod own;
mod pm2;
pub mod proc;
mod systemd;

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::{Managed, With};
pub use command::Command;
pub use error::Error;
use futures_util::future::BoxFuture;
pub use outside::Outside;
pub use own::Own;
pub use pm2::Pm2;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
pub use systemd::Systemd;

use crate::binary::{Digests, Known};
use crate::files;
use crate::files::at;

/// Controls the database through whatever starts it and restarts it after a crash.
///
/// Implementations must discover the running process and cannot rely on having started it, because
/// the database usually outlives the daemon.
pub trait ProcessManager: Send + Sync + 'static {
    /// Returns the database's process, or `None` if it is not running.
    fn running(&self) -> BoxFuture<'_, Result<Option<Life>, Error>>;

    /// Stops the database with a single SIGTERM and waits for it to exit. A repeated call only
    /// waits.
    ///
    /// The built-in supervisor leaves the database stopped until `start`. An external manager
    /// immediately starts the binary that is now installed, unless `stays_down` is set.
    fn stop(&self, timeout: Duration, stays_down: bool) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns an error unless the manager can let the database finish saving its data and then
    /// keep it stopped.
    fn keeps_down(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Passes on the known digest of the installed file, so that a manager which verifies the
    /// binary before a start does not hash it again while the database is down.
    fn knows(&self, _installed: Option<Known>) {}

    /// Starts the installed binary and returns its process. If the database is already running,
    /// returns that process. The built-in supervisor refuses a binary whose digest is not
    /// `expected`.
    fn start(&self, expected: Digest, with: With) -> BoxFuture<'_, Result<Life, Error>>;

    /// Restarts the process manager itself if it has died, and returns a description of the repair.
    /// Called every second.
    fn tend(&self) -> BoxFuture<'_, Result<Option<String>, Error>>;

    /// Whether restarting a crashed database is left entirely to this manager.
    fn restarts(&self) -> bool;

    /// Whether the database gets its arguments and environment from the daemon's configuration.
    fn uses_configured_launch(&self) -> bool {
        false
    }

    /// Returns the manager's view of the database, such as its restart count and configuration
    /// drift. Called for every health probe, so it must be cheap.
    fn managed(&self) -> BoxFuture<'_, Managed>;

    /// Discards cached status, so that the next decision is based on a fresh query.
    fn forget(&self) {}
}

/// Identifies a process by its PID and start time, because a PID alone can be reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life {
    pub pid: u32,
    /// The start time, in clock ticks since boot.
    pub start_ticks: u64,
}

/// A running database process and the digest of the file that it is executing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Running {
    pub life: Life,
    pub digest: Digest,
}

impl Life {
    /// Returns the identity of process `pid`, or `None` if it is not running.
    pub fn of(pid: u32) -> Option<Self> {
        let start_ticks = proc::start_ticks(pid)?;
        Some(Self { pid, start_ticks })
    }

    pub fn is_running(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Opens a pidfd, whose signals cannot reach a later process that reuses the PID. Check
    /// `is_running` afterwards, because the PID may have been reused before this call.
    pub fn handle(self) -> io::Result<OwnedFd> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(pidfd_open(pid, PidfdFlags::NONBLOCK)?)
    }

    /// Sends a signal. It is not an error if the process has already exited, because signals are
    /// only used to stop it.
    pub fn signal(self, signal: Signal) -> io::Result<()> {
        match self.handle() {
            Ok(handle) if self.is_running() => match pidfd_send_signal(&handle, signal) {
                Ok(()) | Err(Errno::SRCH) => Ok(()),
                Err(errno) => Err(errno.into()),
            },
            Ok(_) => Ok(()),
            Err(error) if error.raw_os_error() == Some(Errno::SRCH.raw_os_error()) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Running {
    /// Asks the manager for the database's process and hashes its executable. Returns `None` if the
    /// database is not running.
    pub async fn find(
        manager: &dyn ProcessManager,
        digests: &Arc<Digests>,
    ) -> Result<Option<Self>, Error> {
        match manager.running().await? {
            Some(life) => Self::of(life, digests).await,
            None => Ok(None),
        }
    }

    /// Hashes the executable of a process. Returns `None` if the process has exited.
    pub async fn of(life: Life, digests: &Arc<Digests>) -> Result<Option<Self>, Error> {
        let digests = Arc::clone(digests);
        files::off_runtime(move || {
            let executable = proc::open_executable(life.pid);
            let digest = executable.and_then(|file| digests.of_file(&file));
            match digest {
                // The process may have exited during the hashing, and its PID may have been reused.
                _ if !life.is_running() => Ok(None),
                Ok(digest) => Ok(Some(Self { life, digest })),
                Err(error) => {
                    let path = format!("/proc/{}/exe", life.pid);
                    Err(Error::Io(at("read", Path::new(&path))(error)))
                }
            }
        })
        .await
    }
}

/// Counts the active client connections to the database's port, which a drain waits for.
///
/// The daemon's own connections are excluded. It probes continuously, so with a slow database one
/// of them would always be open and the drain would never finish.
pub async fn connections(port: u16) -> Result<usize, Error> {
    let counted = files::off_runtime(move || proc::connections(port, std::process::id())).await;
    counted.map_err(|error| Error::Io(at("read", "/proc/net/tcp".as_ref())(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_used_again_is_not_the_database() {
        let own = Life::of(std::process::id()).unwrap();
        assert!(own.is_running());
        let earlier = Life {
            start_ticks: own.start_ticks - 1,
            ..own
        };
        assert!(!earlier.is_running());
    }
}
