//! The production platform: Tokio sockets, OS threads and RocksDB.

use std::io;
pub(crate) use std::sync::mpsc::Sender;
use std::sync::mpsc::channel;
use std::thread::{Builder, JoinHandle};

pub(crate) use openraft_rt_tokio::TokioRuntime as Runtime;
pub(crate) use rocksdb as rocks;
pub use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinError, spawn_blocking};

/// Runs `work` on the blocking thread pool and waits for its result.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    spawn_blocking(work).await
}

/// The nice value for background work, which gives it a lower priority than all other threads.
const BACKGROUND_NICE: i32 = 5;

/// Runs long `work` on a detached, low-priority thread.
pub(crate) fn spawn_background(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let work = move || {
        // A new thread inherits the priority of its creator, which is the Raft thread. Lowering the
        // priority needs no privilege, so this cannot fail.
        let _ = rustix::process::setpriority_process(None, BACKGROUND_NICE);
        work();
    };
    Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

/// A thread that processes messages in batches until all senders are dropped. A batch contains
/// everything that was queued since the previous one.
pub(crate) struct Worker(JoinHandle<()>);

/// Starts a thread that calls `work` with each batch of messages. Returns its queue and its handle.
pub(crate) fn worker<T: Send + 'static>(
    name: &str,
    work: impl Fn(Vec<T>) + Send + 'static,
) -> io::Result<(Sender<T>, Worker)> {
    let (sender, receiver) = channel();
    let thread = Builder::new().name(name.to_owned()).spawn(move || {
        while let Ok(first) = receiver.recv() {
            let mut batch = vec![first];
            batch.extend(receiver.try_iter());
            work(batch);
        }
    })?;
    Ok((sender, Worker(thread)))
}

impl Worker {
    pub(crate) fn join(self) {
        // The thread returns no result, and a panic has already been printed.
        let _ = self.0.join();
    }
}
