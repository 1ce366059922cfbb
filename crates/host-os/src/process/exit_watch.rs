//! Waits for the exit of a process that is not a child of this one.

use std::io;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::identity::ProcessIdentity;

impl ProcessIdentity {
    /// Returns as soon as the process has exited. It does not poll.
    pub async fn wait_for_exit(self) -> io::Result<()> {
        let pidfd = self.open_pidfd();
        if !self.is_running() {
            return Ok(());
        }
        // SAFETY: an `OwnedFd` stays open and unchanged for as long as the `AsyncFd` owns it.
        #[expect(unsafe_code, reason = "tokio has no safe way to register a descriptor")]
        let pidfd = unsafe { AsyncFd::register_with_interest(pidfd?, Interest::READABLE) }?;
        pidfd.readable().await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn wait_ends_only_with_the_process() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let process = ProcessIdentity::from_pid(child.id()).unwrap();
        let mut exit = Box::pin(process.wait_for_exit());
        assert!(timeout(Duration::from_millis(50), &mut exit).await.is_err());
        child.kill().unwrap();
        exit.await.unwrap();
        child.wait().unwrap();
        process.wait_for_exit().await.unwrap();
    }
}
