//! Group commit for RocksDB's write-ahead log (WAL). One thread syncs the WAL once for all waiting
//! writers. Callers write their data first and then request a sync.

use std::io;
use std::sync::{Arc, Mutex};

use aegis_updates_fail_point::fail_point;

use super::database::Database;
use crate::mutex::MutexExt as _;
use crate::platform::{Sender, Worker, worker};

/// A callback that receives the result of the sync that covers a write.
pub(super) type SyncCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

pub(super) struct Wal {
    /// The queue of the WAL thread, or `None` once it is closed. A `None` message requests a flush
    /// without an fsync.
    queue: Mutex<Option<Sender<Option<SyncCallback>>>>,
    worker: Mutex<Option<Worker>>,
}

impl Wal {
    pub(super) fn start(database: Arc<Database>) -> io::Result<Self> {
        let (sender, worker) = worker("raft-wal", move |requests: Vec<Option<SyncCallback>>| {
            // If the batch contains only flush requests, skip the fsync.
            let waiting: Vec<SyncCallback> = requests.into_iter().flatten().collect();
            if waiting.is_empty() {
                // A failed flush is already handled as a fatal error.
                drop(database.flush())
            } else {
                sync_and_notify(&database, waiting)
            }
        })?;
        Ok(Self {
            queue: Mutex::new(Some(sender)),
            worker: Mutex::new(Some(worker)),
        })
    }

    /// Calls `done` after a sync that starts after this call. The caller must already have written
    /// its data.
    pub(super) fn sync_then(&self, done: SyncCallback) {
        let sender = self.queue.locked().clone();
        let unsent_callback = match sender {
            Some(sender) => sender.send(Some(done)).err().and_then(|unsent| unsent.0),
            None => Some(done),
        };
        if let Some(done) = unsent_callback {
            done(Err(io::Error::other("the Raft store is closed")));
        }
    }

    /// Requests a flush to the WAL file without an fsync, so that earlier writes survive a process
    /// crash.
    pub(super) fn flush_soon(&self) {
        let sender = self.queue.locked();
        if let Some(sender) = &*sender {
            // This fails only if the store has been closed.
            let _ = sender.send(None);
        }
    }

    /// Waits until all earlier writes are synced.
    pub(super) async fn sync(&self) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.sync_then(Box::new(move |result| {
            // The waiter may have been cancelled.
            let _ = sender.send(result);
        }));
        receiver
            .await
            .map_err(|_| io::Error::other("the Raft store was closed during a sync"))?
    }

    /// Lets the thread finish its queue, then joins it.
    pub(super) fn close(&self) {
        self.queue.locked().take();
        let worker = self.worker.locked().take();
        // There is no result to check, because a failed sync is already handled as a fatal error.
        if let Some(worker) = worker {
            worker.join();
        }
    }
}

fn sync_and_notify(database: &Database, callbacks: Vec<SyncCallback>) {
    fail_point("log.sync.before");
    let result = database.sync();
    fail_point("log.sync.after");
    for done in callbacks {
        done(match &result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use openraft::storage::{IOFlushed, RaftLogStorage};
    use openraft::type_config::TypeConfigExt;
    use tempfile::TempDir;

    use crate::application::Payload;
    use crate::fatal::Fatal;
    use crate::store::{Identity, Presence, Store};
    use crate::types::{CommittedLeaderId, Entry, EntryPayload, LogId, Types};

    /// The write succeeds and is readable, but the sync that should cover it fails.
    #[tokio::test]
    async fn an_entry_whose_sync_failed_is_not_acknowledged() {
        let dir = TempDir::new().unwrap();
        let identity = Identity {
            cluster: "paper".to_owned(),
            member: 1,
            incarnation: 1,
        };
        let fatal = Fatal::new(|_| {});
        let store = Store::open(dir.path(), identity, Presence::MayBeNew, fatal.clone()).unwrap();
        // Block the WAL thread between two syncs while the disk fails.
        let (unblock_tx, unblock_rx) = channel::<()>();
        let (blocked_tx, blocked_rx) = channel();
        store.disk.wal.sync_then(Box::new(move |_| {
            blocked_tx.send(()).unwrap();
            unblock_rx.recv().unwrap();
        }));
        blocked_rx.recv().unwrap();
        let log_id = LogId::new(CommittedLeaderId { term: 1, node: 1 }, 0);
        let payload = EntryPayload::Normal(Payload::new(b"x".to_vec()));
        let (sender, acknowledged) = Types::oneshot();
        let mut log = store.log();
        log.append([Entry { log_id, payload }], IOFlushed::signal(sender))
            .await
            .unwrap();
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id));
        // Once a fatal error is raised, every database operation fails, including the pending sync.
        fatal.trip("the disk is gone");
        unblock_tx.send(()).unwrap();
        assert!(acknowledged.await.unwrap().is_err());
    }
}
