//! The files through which the daemon coordinates with the write listener. The listener is a
//! separate process that stores the peers' replicated writes while the database is down, and
//! replays them later. Either process can restart at any time.
//!
//! | File | Written by | Meaning |
//! |---|---|---|
//! | `lock` | listener | Locked while a listener runs |
//! | `active` | listener | Peers are redirected to it. If `lock` is free, it was killed |
//! | `marker` | listener | Clients may be refused, so the daemon must use `FENCE_SOURCE` |
//! | `fence` | listener | Identifies the period in which nothing has written to the database |
//! | `open` | listener | Its rules are gone, and it only finishes the open connections |
//! | `lease` | daemon | Touched every second. If it expires, the replay may start |
//! | `release` | daemon | The replay may start |
//! | `report.json`, `error` | listener | The outcome |

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_core::data::host::Fence;
use aegis_updates_core::data::status::{LossCause, LostData};
use aegis_updates_core::plans::data_policy::REPLICATED_WRITES;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::process::ProcessIdentity;
use crate::storage::files::describe;
use crate::storage::files::io_context;
use crate::storage::{files, json_file};

/// How long the lease lasts without renewal. It is longer than a daemon needs to restart.
const LEASE: Duration = Duration::from_secs(30);

/// The directory that holds these files and the stored writes.
#[derive(Debug, Clone)]
pub struct Control {
    directory: PathBuf,
}

/// What happened to the replicated writes during one restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub replayed: u64,
    pub rejected: u64,
    /// Writes that were sent without a response, and may or may not have been applied.
    pub in_doubt: u64,
    /// Requests that were refused because the store was full. Peers send each write up to three times.
    pub dropped: u64,
    /// The listener was killed, so writes went to the database's own port for a while.
    pub interrupted: bool,
    /// New writes were let past the stored ones, because the replay could not catch up.
    pub reordered: bool,
}

/// Returns the file that exists while this host may refuse its database's clients. `directory` is
/// that of the data checks.
pub fn fence_marker(directory: &Path) -> PathBuf {
    Control::new(directory).directory.join("marker")
}

impl Report {
    /// Returns the writes that are, or may be, missing on this node.
    pub fn lost(&self) -> Vec<LostData> {
        let lost = |records, cause| LostData {
            model: REPLICATED_WRITES.to_owned(),
            records,
            cause,
        };
        let doubtful = Some(self.in_doubt).filter(|_| !self.interrupted);
        let losses = [
            (self.dropped > 0).then(|| lost(None, LossCause::StoreFull)),
            (doubtful != Some(0)).then(|| lost(doubtful, LossCause::Interrupted)),
            self.reordered.then(|| lost(None, LossCause::Reordered)),
        ];
        losses.into_iter().flatten().collect()
    }

    /// Returns notes for the operator. Statements can contain stored values, so the notes never
    /// quote them, and name the `skipped` directory instead.
    pub fn notes(&self, skipped: &Path) -> Vec<String> {
        let Self {
            replayed,
            rejected,
            in_doubt,
            dropped,
            interrupted,
            reordered,
        } = *self;
        let skipped = skipped.display();
        let notes = [
            (replayed > 0).then(|| format!("replicated writes stored and replayed: {replayed}")),
            (rejected > 0).then(|| format!("replicated writes that the database rejected: {rejected}; see {skipped}")),
            (in_doubt > 0).then(|| format!("replicated writes that may not have been applied, and were not resent: {in_doubt}; see {skipped}")),
            (dropped > 0).then(|| format!("replicated writes are missing: the store was full and refused {dropped} requests")),
            interrupted.then(|| "the write listener was interrupted, so replicated writes may be missing".to_owned()),
            reordered.then(|| "the replay could not keep up, so new replicated writes were applied before older ones".to_owned()),
        ];
        notes.into_iter().flatten().collect()
    }
}

impl Control {
    pub fn new(parent: &Path) -> Self {
        Self {
            directory: parent.join("writes"),
        }
    }

    pub(crate) fn queue_directory(&self) -> PathBuf {
        self.directory.join("queue")
    }

    /// Returns the directory that keeps rejected and in-doubt statements for an operator.
    pub(crate) fn skipped_directory(&self) -> PathBuf {
        self.directory.join("skipped")
    }

    /// Removes the `release` file, so that the listener stores writes and does not replay them.
    pub fn hold(&self) -> Result<(), String> {
        self.renew_lease()?;
        self.set_open(false)?;
        self.remove("release")
    }

    /// Allows the listener to start the replay.
    pub fn release(&self) -> Result<(), String> {
        self.touch("release")
    }

    pub(crate) fn renew_lease(&self) -> Result<(), String> {
        self.touch("lease")
    }

    /// Whether the replay may start, because the daemon has allowed it or its lease has expired.
    pub(crate) fn is_released(&self) -> bool {
        let renewed = fs::metadata(self.directory.join("lease")).and_then(|lease| lease.modified());
        let is_expired = renewed.map_or(true, |at| at.elapsed().is_ok_and(|age| age > LEASE));
        is_expired || self.directory.join("release").exists()
    }

    pub(crate) fn set_active(&self, active: bool) -> Result<(), String> {
        if active {
            self.touch("active")
        } else {
            self.remove("active")
        }
    }

    /// Records whether a listener that is still running has removed its rules.
    pub(crate) fn set_open(&self, is_open: bool) -> Result<(), String> {
        if is_open {
            self.touch("open")
        } else {
            self.remove("open")
        }
    }

    pub(crate) fn set_marker(&self, may_refuse: bool) -> Result<(), String> {
        if may_refuse {
            self.touch("marker")
        } else {
            self.remove("marker")
        }
    }

    /// Starts this listener's fence with the given number.
    pub fn raise_fence(&self, number: u64) -> Result<(), String> {
        let listener = ProcessIdentity::from_pid(std::process::id());
        let text = serde_json::json!([listener, number]).to_string();
        files::write_durably(&self.directory.join("fence"), text.as_bytes(), 0o600)
            .map_err(describe)
    }

    /// Ends the fence. It must be called before anything can write to the database.
    pub(crate) fn lower_fence(&self) -> Result<(), String> {
        self.remove("fence")
    }

    /// Returns the fence, if the listener that raised it is still running.
    pub fn fence(&self) -> Option<Fence> {
        let text = fs::read_to_string(self.directory.join("fence")).ok()?;
        let (listener, _number): (ProcessIdentity, u64) = serde_json::from_str(&text).ok()?;
        (listener.is_running() && self.is_running()).then_some(Fence(text))
    }

    pub fn is_active(&self) -> bool {
        self.directory.join("active").exists()
    }

    pub fn is_running(&self) -> bool {
        let lock = File::open(self.directory.join("lock"));
        lock.is_ok_and(|lock| flock(&lock, FlockOperation::NonBlockingLockShared).is_err())
    }

    /// Whether a listener is running and receives the peers' writes.
    pub(crate) fn is_intercepting_writes(&self) -> bool {
        self.is_active() && self.is_running()
    }

    /// Whether a listener was killed while it received the peers' writes.
    pub fn was_interrupted(&self) -> bool {
        !self.is_running() && self.is_active()
    }

    /// Whether the listener has replayed every write, and clients can connect again.
    pub fn is_finished(&self) -> bool {
        let is_open = !self.is_running() || self.directory.join("open").exists();
        is_open && !self.is_active() && self.pending_count() == 0
    }

    /// Returns the number of stored statements that have not been replayed.
    pub(crate) fn pending_count(&self) -> usize {
        fs::read_dir(self.queue_directory()).map_or(0, Iterator::count)
    }

    /// Takes the listener's lock, or returns `None` if another listener holds it. Retries, because
    /// `is_running` also takes the lock briefly.
    pub async fn lock(&self) -> Result<Option<File>, String> {
        self.touch("lock")?;
        let path = self.directory.join("lock");
        let lock = File::open(&path)
            .map_err(io_context("open", &path))
            .map_err(describe)?;
        for _ in 0..10 {
            if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok() {
                return Ok(Some(lock));
            }
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        Ok(None)
    }

    pub fn report(&self) -> Result<Report, String> {
        let report = json_file::read(&self.directory.join("report.json"));
        Ok(report.map_err(describe)?.unwrap_or_default())
    }

    pub(crate) fn save_report(&self, report: &Report) -> Result<(), String> {
        json_file::write(&self.directory.join("report.json"), report).map_err(describe)
    }

    /// Resets the report for a new restart.
    pub(crate) fn clear_report(&self) -> Result<(), String> {
        self.renew_lease()?;
        self.save_report(&Report::default())
    }

    pub fn record_error(&self, error: &str) {
        // If this fails too, the daemon reports a timeout.
        let _ = files::write_durably(&self.directory.join("error"), error.as_bytes(), 0o600);
    }

    pub(crate) fn take_error(&self) -> Option<String> {
        let error = fs::read_to_string(self.directory.join("error")).ok()?;
        self.remove("error").ok().map(|()| error)
    }

    fn touch(&self, name: &str) -> Result<(), String> {
        let path = self.directory.join(name);
        let touched = fs::create_dir_all(&self.directory).and_then(|()| File::create(&path));
        touched
            .map(drop)
            .map_err(io_context("write", &path))
            .map_err(describe)
    }

    fn remove(&self, name: &str) -> Result<(), String> {
        files::remove_durably(&self.directory.join(name)).map_err(describe)
    }
}
