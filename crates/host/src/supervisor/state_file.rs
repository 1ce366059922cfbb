//! Persists the state of the built-in supervisor, the process that starts and stops the database. The file
//! records the database's process and whether it should be running, so that a new supervisor can take over.
//! A background task does the writing.
//!
//! A full or hung disk must not keep the supervisor from managing the database. Callers therefore
//! wait only briefly for a write, and a failed write is retried until it succeeds.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_os::run_blocking;
use tokio::sync::watch;
use tokio::time::timeout;

use super::state::SupervisorState;

/// How long a caller waits for a write. This covers a sync on a busy disk, but keeps a hung disk
/// from blocking a stop or a start.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to the task that writes the state file.
pub(crate) struct StateFile {
    /// The latest state, with a sequence number that lets a caller wait for its write attempt.
    newest: watch::Sender<(u64, SupervisorState)>,
    /// The sequence number of the last write attempt, whether or not it succeeded.
    attempted: watch::Receiver<u64>,
}

impl StateFile {
    /// Spawns the writer task, which begins by writing `state`.
    pub(crate) fn open(data_dir: &Path, state: SupervisorState) -> Self {
        let (newest, pending) = watch::channel((0, state));
        let (done, attempted) = watch::channel(0);
        tokio::spawn(write_loop(SupervisorState::path(data_dir), pending, done));
        Self { newest, attempted }
    }

    /// Passes `state` to the writer task, and waits up to `WRITE_TIMEOUT` for its attempt. The state is
    /// on disk when this returns, unless the write failed or is slow.
    pub(crate) async fn write(&mut self, state: SupervisorState) {
        let sequence = self.newest.borrow().0 + 1;
        self.newest.send_replace((sequence, state));
        let attempted = self.attempted.wait_for(|attempted| *attempted >= sequence);
        if timeout(WRITE_TIMEOUT, attempted).await.is_err() {
            tracing::warn!(
                "writing the supervisor state is slow; continuing without waiting for it"
            );
        }
    }
}

/// Writes the latest state whenever it changes. Writes are sequential, so a hung write never
/// overlaps with the next one.
async fn write_loop(
    path: PathBuf,
    mut pending: watch::Receiver<(u64, SupervisorState)>,
    attempted: watch::Sender<u64>,
) {
    let mut failed = false;
    loop {
        let (sequence, state) = pending.borrow_and_update().clone();
        let destination = path.clone();
        let written = run_blocking(move || state.write(&destination)).await;
        attempted.send_replace(sequence);
        match &written {
            Err(error) if !failed => tracing::error!(
                %error,
                source = %error.source,
                "failed to write the supervisor state; keeping it in memory until a write succeeds"
            ),
            Ok(()) if failed => tracing::info!("writing the supervisor state succeeded again"),
            _ => {}
        }
        failed = written.is_err();
        // Wait for a new state, or after a failure for the retry. An error means that the handle
        // was dropped.
        let wakeup = if failed {
            timeout(RETRY_INTERVAL, pending.changed())
                .await
                .unwrap_or(Ok(()))
        } else {
            pending.changed().await
        };
        if wakeup.is_err() {
            return;
        }
    }
}
