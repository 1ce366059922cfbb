//! The database's process as its parent has it: started, or found running and watched from aside.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, pidfd_send_signal, waitpid};
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::log;
use super::wire::Exit;
use crate::files::{Error, at};
use crate::process::launch::Launch;
use crate::process::{Life, proc};
use crate::{files, session};

/// A restart after a crash waits half a second anyway.
const FOUND_LOOK_INTERVAL: Duration = Duration::from_millis(100);
const ZOMBIE_LOOK_INTERVAL: Duration = Duration::from_millis(5);

pub struct Database {
    pub life: Life,
    /// SIGTERM is sent once in a life: a second could cut the save short.
    pub stopping: bool,
    since: Instant,
    /// Signals through it cannot reach another process that got the pid later.
    handle: OwnedFd,
    /// Absent when it was started before this program began: by this process, which still learns its exit status, or by an
    /// earlier supervisor.
    child: Option<Child>,
}

impl Database {
    pub async fn start(program: &Path, launch: &Launch, log: &Path) -> Result<Self, Error> {
        let failed = |doing| at(doing, program);
        let path = log.to_owned();
        let log = files::off_runtime(move || log::open(&path)).await?;
        // The system has one answer for a missing program and for a missing directory.
        let there = tokio::fs::metadata(&launch.working_dir).await;
        there.map_err(at("enter the working directory", &launch.working_dir))?;
        let mut command = Command::new(program);
        command
            .args(&launch.arguments)
            .env_clear()
            .envs(&launch.environment)
            .current_dir(&launch.working_dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(failed("redirect the output of"))?)
            .stderr(log)
            .kill_on_drop(false);
        session::own_session(&mut command, launch.limits, launch.owner.as_ref());
        let child = session::spawn(&mut command)
            .await
            .map_err(failed("start"))?;
        Self::of_child(child).map_err(failed("watch"))
    }

    /// A child that nobody has waited for keeps its pid and its start time, dead or alive.
    fn of_child(child: Child) -> io::Result<Self> {
        let pid = child.id().ok_or(io::ErrorKind::NotFound)?;
        let start_ticks = proc::start_ticks_also_when_ended(pid).ok_or(io::ErrorKind::NotFound)?;
        let mut database = Self::with_handle(Life { pid, start_ticks })?;
        database.child = Some(child);
        Ok(database)
    }

    /// A database that runs already.
    pub fn watch(life: Life) -> io::Result<Self> {
        let database = Self::with_handle(life)?;
        // The handle is of this life only if the pid was not used again before it was opened.
        if life.is_running() {
            Ok(database)
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }

    fn with_handle(life: Life) -> io::Result<Self> {
        Ok(Self {
            life,
            stopping: false,
            since: Instant::now(),
            handle: life.handle()?,
            child: None,
        })
    }

    /// Waits for its end. May be dropped and called again.
    pub async fn ended(&mut self) -> Exit {
        let status = match &mut self.child {
            Some(child) => child.wait().await.ok(),
            None => {
                // Nobody is told; who found it running has to look.
                while self.life.is_running() {
                    tokio::time::sleep(FOUND_LOOK_INTERVAL).await;
                }
                reaped(self.life.pid).await
            }
        };
        Exit {
            life: self.life,
            code: status.and_then(|status| status.code()),
            signal: status.and_then(|status| status.signal()),
            lived_ms: u64::try_from(self.lived().as_millis()).unwrap_or(u64::MAX),
            asked: self.stopping,
        }
    }

    /// Since its start, or since it was found.
    pub fn lived(&self) -> Duration {
        Instant::now() - self.since
    }

    /// One SIGTERM in a life.
    pub fn terminate(&mut self) -> io::Result<()> {
        if !self.stopping {
            self.signal(Signal::TERM)?;
            self.stopping = true;
        }
        Ok(())
    }

    pub fn kill(&self) -> io::Result<()> {
        self.signal(Signal::KILL)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.handle, signal) {
            // It has ended meanwhile, which is what every signal of ours wants.
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// Of a child that this process started before it became a newer program; no other has one to give. A child is a zombie
/// before its last thread has ended, and only then can be waited for.
async fn reaped(pid: u32) -> Option<ExitStatus> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw)?;
    loop {
        match waitpid(Some(pid), WaitOptions::NOHANG).ok()? {
            Some((_, status)) => return Some(ExitStatus::from_raw(status.as_raw())),
            None => tokio::time::sleep(ZOMBIE_LOOK_INTERVAL).await,
        }
    }
}
