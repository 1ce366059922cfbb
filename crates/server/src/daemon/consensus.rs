//! The thread on which consensus runs. Its heartbeats and votes are due within milliseconds, and must wait neither
//! behind requests, plans and looks at the database, nor behind other processes of a busy host.

use std::io;

use rustix::process::setpriority_process;
use tokio::runtime::{Builder, Runtime};

/// Well before a database that takes all it can get, and after what the kernel and its operator need at once.
const PRIORITY: i32 = -10;

/// Ends its thread when it is dropped.
pub struct Consensus(Option<Runtime>);

impl Consensus {
    pub fn start() -> io::Result<Self> {
        // One thread: what it does takes microseconds, and waking a second costs more than it would do.
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("consensus")
            .on_thread_start(come_first)
            .enable_all()
            .build()?;
        Ok(Self(Some(runtime)))
    }

    /// Runs `work` there; all that it starts stays there too.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let ended = || io::Error::other("the Raft thread has stopped");
        let runtime = self.0.as_ref().ok_or_else(ended)?;
        runtime.spawn(work).await.map_err(io::Error::other)
    }
}

impl Drop for Consensus {
    fn drop(&mut self) {
        // To wait here would hold up the thread that drops it; the member was shut down before.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Where the host does not allow it (it takes `CAP_SYS_NICE`, or `LimitNICE=` of systemd), all threads are equal.
fn come_first() {
    // For the calling thread alone: on Linux each has a priority of its own.
    if let Err(error) = setpriority_process(None, PRIORITY) {
        tracing::debug!(%error, "failed to raise the priority of the Raft thread");
    }
}
