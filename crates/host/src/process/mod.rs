//! The database's process: found, stopped and started. One file per process manager, and one for what
//! `/proc` says. What version runs, and when to stop, is decided elsewhere.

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

/// Who keeps the database's process: starts it, and starts it again when it ends by itself. What runs is found
/// and never remembered, since a database is older than most daemons beside it.
pub trait ProcessManager: Send + Sync + 'static {
    fn running(&self) -> BoxFuture<'_, Result<Option<Life>, Error>>;

    /// The database ends by one SIGTERM. Our own supervisor then leaves it down until `start`; another manager
    /// starts at once what is installed now, but where it `stays_down`. Asked again, it is only waited for.
    fn stop(&self, timeout: Duration, stays_down: bool) -> BoxFuture<'_, Result<(), Error>>;

    /// Whether the database can be kept down for a while, with all that it saved.
    fn keeps_down(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// What lies installed, for one that would read it again before it starts it: the database is down meanwhile.
    fn knows(&self, _installed: Option<Known>) {}

    /// Starts what is installed, if that is what is expected. A database that runs already is the answer.
    fn start(&self, expected: Digest, with: With) -> BoxFuture<'_, Result<Life, Error>>;

    /// Asked every second. Where the manager itself was gone it is there again, and this says what was done.
    fn tend(&self) -> BoxFuture<'_, Result<Option<String>, Error>>;

    /// A new process after a crash is its work, and nobody else's.
    fn restarts(&self) -> bool;

    /// Whether the database gets its arguments and environment from our configuration.
    fn uses_configured_launch(&self) -> bool {
        false
    }

    /// What it says of the database besides whether it runs. Asked with every look, so it must cost little.
    fn managed(&self) -> BoxFuture<'_, Managed>;

    /// What it said before is too old for what is about to be decided.
    fn forget(&self) {}
}

/// One life of one process; a pid alone may be used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life {
    pub pid: u32,
    /// In clock ticks since boot.
    pub start_ticks: u64,
}

/// A database that runs, and the very file that it executes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Running {
    pub life: Life,
    pub digest: Digest,
}

impl Life {
    /// `None`: no such process runs.
    pub fn of(pid: u32) -> Option<Self> {
        let start_ticks = proc::start_ticks(pid)?;
        Some(Self { pid, start_ticks })
    }

    pub fn is_running(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Signals through it cannot reach another process that got the pid later, if it is still this life afterwards.
    pub fn handle(self) -> io::Result<OwnedFd> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(pidfd_open(pid, PidfdFlags::NONBLOCK)?)
    }

    /// Its end is what every signal of ours wants, so one that has ended is no error.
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
    /// The database that the manager knows, with what it executes; `None`: it does not run.
    pub async fn find(
        manager: &dyn ProcessManager,
        digests: &Arc<Digests>,
    ) -> Result<Option<Self>, Error> {
        match manager.running().await? {
            Some(life) => Self::of(life, digests).await,
            None => Ok(None),
        }
    }

    /// `None`: it has ended.
    pub async fn of(life: Life, digests: &Arc<Digests>) -> Result<Option<Self>, Error> {
        let digests = Arc::clone(digests);
        files::off_runtime(move || {
            let executable = proc::open_executable(life.pid);
            let digest = executable.and_then(|file| digests.of_file(&file));
            match digest {
                // Its end, and even a stranger under its pid, may come between two looks.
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

/// Established connections to the database's port: what a drain waits for. Not those of this process: it looks
/// all the while, and where an answer takes longer than the pause between two looks, there is always one.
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
