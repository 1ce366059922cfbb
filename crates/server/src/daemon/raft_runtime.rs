//! A dedicated high-priority thread for Raft.
//!
//! Heartbeats and votes must be handled within milliseconds. They must not wait behind API
//! requests, plans or database probes, or behind other processes on a busy host.

use std::io;

use rustix::process::setpriority_process;
use tokio::runtime::{Builder, Runtime};

/// The thread's nice value: well ahead of a busy database, but behind urgent kernel and operator
/// tasks.
const PRIORITY: i32 = -10;

/// The Tokio runtime on which Raft runs. Dropping it stops its thread.
pub(crate) struct RaftRuntime(Option<Runtime>);

impl RaftRuntime {
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("consensus")
            .on_thread_start(raise_priority)
            .enable_all()
            .build()?;
        Ok(Self(Some(runtime)))
    }

    /// Runs `work` on the Raft thread. Tasks that it spawns run there too.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let stopped = || io::Error::other("the Raft thread has stopped");
        let runtime = self.0.as_ref().ok_or_else(stopped)?;
        runtime.spawn(work).await.map_err(io::Error::other)
    }
}

impl Drop for RaftRuntime {
    fn drop(&mut self) {
        // Waiting would block the current thread, and the member has already been shut down.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Raises the calling thread's priority. This needs `CAP_SYS_NICE` or systemd's `LimitNICE=`.
/// Without either, the thread keeps the default priority.
fn raise_priority() {
    // On Linux this affects only the calling thread, not the whole process.
    if let Err(error) = setpriority_process(None, PRIORITY) {
        tracing::debug!(%error, "failed to raise the priority of the Raft thread");
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tokio::runtime::Handle;

    use super::RaftRuntime;

    #[tokio::test]
    async fn raft_tasks_share_one_worker_thread() {
        let runtime = RaftRuntime::start().unwrap();
        let observed = runtime.run(async {
            let spawned_on = tokio::spawn(async { thread::current().id() }).await;
            let workers = Handle::current().metrics().num_workers();
            (workers, thread::current().id(), spawned_on.unwrap())
        });
        let (workers, started_on, spawned_on) = observed.await.unwrap();
        assert_eq!(workers, 1);
        assert_eq!(started_on, spawned_on);
        assert_ne!(started_on, thread::current().id());
    }
}
