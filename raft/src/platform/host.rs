//! The host's own: its sockets, its threads, RocksDB.

use std::io;
pub(crate) use std::sync::mpsc::Sender;
use std::sync::mpsc::channel;
use std::thread::{Builder, JoinHandle};

pub(crate) use openraft_rt_tokio::TokioRuntime as Runtime;
pub(crate) use rocksdb as rocks;
pub use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinError, spawn_blocking};

/// Runs work that blocks where it holds nobody up, and waits for it.
pub(crate) async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    spawn_blocking(work).await
}

/// A nice value: above everybody else's, so this work comes after theirs.
const LONG_WORK_PRIORITY: i32 = 5;

/// Runs long work on a thread of its own, which gives way to others; nobody waits for it.
pub(crate) fn apart(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let work = move || {
        // A thread begins with the priority of the one that made it, here consensus's own. To lower it needs no right, so
        // this does not fail.
        let _ = rustix::process::setpriority_process(None, LONG_WORK_PRIORITY);
        work();
    };
    Builder::new().name(name.to_owned()).spawn(work).map(drop)
}

/// A thread that takes whatever has been sent to it since its last turn as one group, until all senders are gone.
pub(crate) struct Worker(JoinHandle<()>);

pub(crate) fn worker<T: Send + 'static>(
    name: &str,
    work: impl Fn(Vec<T>) + Send + 'static,
) -> io::Result<(Sender<T>, Worker)> {
    let (sender, receiver) = channel();
    let thread = Builder::new().name(name.to_owned()).spawn(move || {
        while let Ok(first) = receiver.recv() {
            let mut group = vec![first];
            group.extend(receiver.try_iter());
            work(group);
        }
    })?;
    Ok((sender, Worker(thread)))
}

impl Worker {
    pub(crate) fn join(self) {
        // It has no result, and the message of its panic was printed already.
        let _ = self.0.join();
    }
}
