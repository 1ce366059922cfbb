//! Identifies and signals a process, even if its PID is reused.

use std::io;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use super::proc;

/// Identifies a process by its PID and start time, because a PID alone can be reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    pub pid: u32,
    /// The start time, in clock ticks since boot.
    pub start_ticks: u64,
}

impl ProcessIdentity {
    /// Returns the identity of process `pid`, or `None` if it is not running.
    pub fn from_pid(pid: u32) -> Option<Self> {
        let start_ticks = proc::start_ticks(pid)?;
        Some(Self { pid, start_ticks })
    }

    pub fn is_running(self) -> bool {
        Self::from_pid(self.pid) == Some(self)
    }

    /// Opens a pidfd, whose signals cannot reach a later process that reuses the PID. Check
    /// `is_running` afterwards, because the PID may have been reused before this call.
    pub fn open_pidfd(self) -> io::Result<OwnedFd> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(pidfd_open(pid, PidfdFlags::NONBLOCK)?)
    }

    /// Sends a signal. It is not an error if the process has already exited, because signals are
    /// only used to stop it.
    pub fn signal(self, signal: Signal) -> io::Result<()> {
        match self.open_pidfd() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_pid_is_a_different_process() {
        let this_process = ProcessIdentity::from_pid(std::process::id()).unwrap();
        assert!(this_process.is_running());
        let earlier = ProcessIdentity {
            start_ticks: this_process.start_ticks - 1,
            ..this_process
        };
        assert!(!earlier.is_running());
    }
}
