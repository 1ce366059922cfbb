//! The supervisor's handle on the database process. It has either *spawned* that process, or found it
//! running and *adopted* it.
//!
//! After an upgrade of aegis-updates, the supervisor *re-executes* itself: it replaces its program with
//! `exec`, keeps its PID, and then adopts the database that it had spawned.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use aegis_updates_host_managers::StopSignal;
use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::{
    Launch, ProcessIdentity, guarded, proc, run_blocking, set_new_session, spawn_session,
};
use rustix::fs::{Access, OFlags};
use rustix::process::{Pid, Signal, WaitOptions, pidfd_send_signal, waitpid};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::log;
use super::protocol::ProcessExit;

/// How often to check whether an adopted process has exited. This adds little downtime, because the
/// supervisor waits half a second before it restarts a crashed database.
const ADOPTED_POLL_INTERVAL: Duration = Duration::from_millis(100);
const REAP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Opens a binary that is saved in the daemon's own directory, and makes the file executable for every
/// user, so that the database's user can run it. Blocking.
fn open_for_all(path: &Path) -> io::Result<File> {
    let file = guarded::open_to_modify(path, OFlags::RDONLY)?;
    file.set_permissions(Permissions::from_mode(0o755))?;
    Ok(file)
}

pub(crate) struct DatabaseProcess {
    pub identity: ProcessIdentity,
    /// Whether the stop signal has been sent. A second one could interrupt the database while it
    /// saves its data.
    pub stopping: bool,
    tracked_since: Instant,
    /// A pidfd, so that signals cannot reach a later process that reuses the PID.
    pidfd: OwnedFd,
    /// `None` for an adopted process. If this supervisor spawned that process before re-executing
    /// itself, the process is still its child, and `reap` can collect the exit status.
    child: Option<Child>,
}

impl DatabaseProcess {
    /// Spawns the database in its own session, with its output appended to `log`. `launch` holds the
    /// arguments, environment, user and limits. `is_private` is set if `program` is not the installed
    /// binary, but a saved one in the daemon's own directory, which other users cannot enter.
    pub(crate) async fn start(
        program: &Path,
        is_private: bool,
        launch: &Launch,
        log: &Path,
    ) -> Result<Self, Error> {
        let error_context = |operation| io_context(operation, program);
        let path = log.to_owned();
        let log = run_blocking(move || log::open(&path)).await?;
        // Check the working directory separately, because `spawn` would return the same error for a missing
        // directory as for a missing binary. `pin` also holds the directory open, so that its path cannot
        // be redirected before the spawn.
        let path = launch.working_dir.clone();
        let pin = move || path.metadata().and(guarded::pin(&path, Access::EXEC_OK));
        let working_dir = run_blocking(pin).await.map_err(io_context(
            "enter the working directory",
            &launch.working_dir,
        ))?;
        // The database's user cannot reach a private binary by its path. The supervisor therefore opens the
        // file itself, and runs it through the file descriptor.
        let is_other_user = launch.owner.as_ref().is_some_and(|it| it.user != 0);
        let needs_descriptor = is_private && is_other_user;
        let path = program.to_owned();
        let open = move || {
            if needs_descriptor {
                open_for_all(&path).map(Some)
            } else {
                Ok(None)
            }
        };
        let opened = run_blocking(open).await.map_err(error_context("open"))?;
        let mut command = match &opened {
            Some(file) => Command::new(format!("/proc/self/fd/{}", file.as_raw_fd())),
            None => Command::new(program),
        };
        command
            .arg0(program)
            .args(&launch.arguments)
            .env_clear()
            .envs(&launch.environment)
            .current_dir(&working_dir)
            .stdin(Stdio::null())
            .stdout(
                log.try_clone()
                    .map_err(error_context("redirect the output of"))?,
            )
            .stderr(log)
            .kill_on_drop(false);
        set_new_session(&mut command, launch.limits, launch.owner.as_ref());
        let child = spawn_session(&mut command)
            .await
            .map_err(error_context("start"))?;
        Self::from_child(child).map_err(error_context("watch"))
    }

    /// Wraps a spawned child. Its PID and start time remain readable until it is reaped, even if it
    /// has already exited.
    fn from_child(child: Child) -> io::Result<Self> {
        let pid = child.id().ok_or(io::ErrorKind::NotFound)?;
        let start_ticks = proc::start_ticks_including_zombie(pid).ok_or(io::ErrorKind::NotFound)?;
        let mut database = Self::with_pidfd(ProcessIdentity { pid, start_ticks })?;
        database.child = Some(child);
        Ok(database)
    }

    /// Adopts a database that is already running.
    pub(crate) fn adopt(identity: ProcessIdentity) -> io::Result<Self> {
        let database = Self::with_pidfd(identity)?;
        // The PID may have been reused before the pidfd was opened.
        if identity.is_running() {
            Ok(database)
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }

    fn with_pidfd(identity: ProcessIdentity) -> io::Result<Self> {
        Ok(Self {
            identity,
            stopping: false,
            tracked_since: Instant::now(),
            pidfd: identity.open_pidfd()?,
            child: None,
        })
    }

    /// Waits for the process to exit. Cancel safe.
    pub(crate) async fn wait(&mut self) -> ProcessExit {
        let status = match &mut self.child {
            Some(child) => child.wait().await.ok(),
            None => {
                // There is no exit notification for an adopted process, so poll.
                while self.identity.is_running() {
                    tokio::time::sleep(ADOPTED_POLL_INTERVAL).await;
                }
                reap(self.identity.pid).await
            }
        };
        ProcessExit {
            identity: self.identity,
            code: status.and_then(|status| status.code()),
            signal: status.and_then(|status| status.signal()),
            uptime_ms: u64::try_from(self.uptime().as_millis()).unwrap_or(u64::MAX),
            stop_requested: self.stopping,
        }
    }

    /// Returns the time since the process was started or adopted.
    pub(crate) fn uptime(&self) -> Duration {
        Instant::now() - self.tracked_since
    }

    /// Sends the stop signal, unless the process is already `stopping`.
    pub(crate) fn terminate(&mut self, signal: StopSignal) -> io::Result<()> {
        if !self.stopping {
            self.signal(signal.to_signal())?;
            self.stopping = true;
        }
        Ok(())
    }

    pub(crate) fn kill(&self) -> io::Result<()> {
        self.signal(Signal::KILL)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.pidfd, signal) {
            // The process has already exited, which is what the signal was for.
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// Reaps a child that this process spawned before it re-executed itself. Returns `None` for any
/// other process.
///
/// This polls because a process shows as a zombie before its last thread has exited, and cannot be
/// reaped until then.
async fn reap(pid: u32) -> Option<ExitStatus> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw)?;
    loop {
        match waitpid(Some(pid), WaitOptions::NOHANG).ok()? {
            Some((_, status)) => return Some(ExitStatus::from_raw(status.as_raw())),
            None => tokio::time::sleep(REAP_POLL_INTERVAL).await,
        }
    }
}
