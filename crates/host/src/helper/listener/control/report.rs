//! Locates the peers' stored writes, and records for the daemon what became of them.
//!
//! | Path | Content |
//! |---|---|
//! | `queue/` | The statements that wait for the replay |
//! | `skipped/`, `undelivered-TIME/` | Statements that are never replayed, and are kept for an operator |
//! | `report.json` | The `Report`, which counts the replayed and the lost statements |
//! | The length of `lock` | A count of dropped writes that works on a full disk |

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use aegis_updates_host_database::is_missing;
use aegis_updates_host_os::files::{self, Error};
use aegis_updates_host_os::{json_file, unix_ms};
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::replication::Report;

use super::{Control, Flag, failed};

/// The name prefix of an *abandoned* queue, which is never replayed and is kept for an operator. A Unix
/// time follows the prefix.
const ABANDONED_PREFIX: &str = "undelivered-";

impl Control {
    pub(crate) fn queue_directory(&self) -> PathBuf {
        self.directory.join("queue")
    }

    /// Returns the directory of the statements that a replay skipped: the database rejected them, or it
    /// is unknown whether it applied them (*in doubt*). They are kept for an operator.
    pub(crate) fn skipped_directory(&self) -> PathBuf {
        self.directory.join("skipped")
    }

    /// Returns the path to which the queue's directory is renamed in order to abandon it.
    pub(in crate::helper::listener) fn abandoned_directory(&self) -> PathBuf {
        let name = format!("{ABANDONED_PREFIX}{}", unix_ms());
        self.directory.join(name)
    }

    /// Lists the skipped statements and the abandoned queues, sorted. Blocking.
    pub(crate) fn undelivered(&self) -> Result<Vec<PathBuf>, Error> {
        let mut paths = list(&self.skipped_directory(), is_skipped_statement)?;
        paths.extend(list(&self.directory, is_abandoned_queue)?);
        paths.sort();
        Ok(paths)
    }

    pub(super) fn is_queue_empty(&self) -> bool {
        let queue = self.queue_directory();
        is_missing(&queue) || files::entries(&queue).is_ok_and(|it| it.is_empty())
    }

    /// Returns the number of stored statements that have not been replayed, for a message.
    pub(crate) fn pending_count(&self) -> usize {
        fs::read_dir(self.queue_directory()).map_or(0, Iterator::count)
    }

    /// Reads what has become of the stored writes. Adds two facts that are kept outside `report.json`: the
    /// dropped writes that `note_dropped_write` has counted, and `Flag::PAUSED`.
    pub(crate) fn report(&self) -> Result<Report, DataError> {
        let report = json_file::read(&self.directory.join("report.json"));
        let mut report: Report = report.map_err(failed)?.unwrap_or_default();
        let dropped = fs::metadata(self.directory.join("lock")).map_or(0, |lock| lock.len());
        report.dropped = report.dropped.max(dropped);
        report.paused = self.has(Flag::PAUSED);
        Ok(report)
    }

    /// Counts a peer's write that the listener had to drop. Used if neither the write nor `report.json` can
    /// be saved. The count is stored as the length of the sparse file `lock`, which can grow on a full
    /// disk.
    pub(in crate::helper::listener) fn note_dropped_write(&self) {
        let lock = File::options()
            .write(true)
            .open(self.directory.join("lock"));
        let _ = lock.and_then(|lock| lock.set_len(lock.metadata()?.len() + 1));
    }

    pub(crate) fn save_report(&self, report: &Report) -> Result<(), Error> {
        json_file::write(&self.directory.join("report.json"), report)
    }

    pub(crate) fn clear_report(&self) -> Result<(), DataError> {
        // Emptying the file resets the count of `note_dropped_write`.
        self.touch("lock").map_err(failed)?;
        self.set(Flag::PAUSED, false).map_err(failed)?;
        self.remove("report.json").map_err(failed)
    }
}

/// Lists the entries of `directory` whose name passes `is_listed`. A missing directory has none.
fn list(directory: &Path, is_listed: fn(&str) -> bool) -> Result<Vec<PathBuf>, Error> {
    let mut paths = match files::entries(directory) {
        Err(error) if error.is_not_found() => Vec::new(),
        entries => entries?,
    };
    paths.retain(|it| is_listed(&it.file_name().unwrap_or_default().to_string_lossy()));
    Ok(paths)
}

fn is_skipped_statement(name: &str) -> bool {
    let stem = name.strip_suffix(".json");
    stem.is_some_and(|it| it.ends_with("-rejected") || it.ends_with("-in-doubt"))
}

fn is_abandoned_queue(name: &str) -> bool {
    let time = name.strip_prefix(ABANDONED_PREFIX);
    time.is_some_and(|it| it.parse::<u64>().is_ok())
}
