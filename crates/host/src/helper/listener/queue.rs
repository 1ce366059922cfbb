//! The listener's durable, bounded queue of the SQL statements that peers replicated during an outage.
//!
//! The queue has one file per statement. It also maintains a `Report`, a file from which the daemon learns
//! how many statements were replayed, and whether any were lost. All methods block.
//!
//! Statements have no ID, so the database cannot detect a duplicate. A file is therefore renamed to
//! `.sending` before it is sent. If it still has that name after a crash, its statement is *in doubt*: the
//! database may or may not have applied it. Such a statement is reported and never resent.

use std::collections::VecDeque;
use std::fs;
use std::path::PathBuf;

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::{files, unix_ms};
use aegis_updates_node::data::replication::Report;

use super::control::{Control, Flag};
use super::upstream::Delivery;

/// The file extension of a statement that is waiting to be sent.
const STORED: &str = "json";
/// The file extension of the statement that is being sent.
const SENDING: &str = "sending";
/// The disk's block size. A statement's size is rounded up to it, because a small file takes a whole
/// block.
const BLOCK_BYTES: u64 = 4096;
/// How many rejected or in-doubt statements are kept. Older ones are deleted, so that they cannot
/// fill the disk.
const SKIPPED_KEPT: usize = 1000;

struct Entry {
    sequence: u64,
    disk_bytes: u64,
}

pub(crate) struct Queue {
    /// Locates the files that the listener shares with the daemon, including the queue and the report.
    control: Control,
    /// The stored statements, oldest first.
    entries: VecDeque<Entry>,
    next_sequence: u64,
    bytes: u64,
    bytes_max: u64,
    report: Report,
}

impl Queue {
    /// Opens the queue and recovers the statements that an earlier listener process stored.
    pub(crate) fn open(control: Control, bytes_max: u64) -> anyhow::Result<Self> {
        let directory = control.queue_directory();
        for directory in [&directory, &control.skipped_directory()] {
            fs::create_dir_all(directory).map_err(io_context("create", directory))?;
        }
        let report = control.report()?;
        let mut queue = Self {
            control,
            entries: VecDeque::new(),
            next_sequence: 0,
            bytes: 0,
            bytes_max,
            report,
        };
        let mut paths = files::entries(&directory)?;
        paths.sort();
        for path in paths {
            let sequence = path
                .file_stem()
                .and_then(|stem| stem.to_str()?.parse::<u64>().ok());
            let extension = path.extension().and_then(|suffix| suffix.to_str());
            match (sequence, extension) {
                (Some(sequence), Some(STORED)) => {
                    let length = fs::metadata(&path).map_or(0, |file| file.len());
                    queue.append(sequence, length);
                }
                (Some(sequence), Some(SENDING)) => queue.skip(sequence, Delivery::InDoubt)?,
                // An incomplete file. The peer never received an acknowledgement for it.
                _ => files::remove_durably(&path)?,
            }
        }
        // Statements remain if the previous listener was killed. The peers may have written directly to the
        // database since then, so the remaining statements may be applied after newer ones. Report the
        // interruption, because the data may then differ from the peers'.
        if queue.length() > 0 {
            queue.report.interrupted = true;
            queue.control.save_report(&queue.report)?;
        }
        Ok(queue)
    }

    /// Stores a statement, and returns true once it is on disk. If the queue is full or the write
    /// fails, this counts the statement as dropped and returns false.
    pub(crate) fn push(&mut self, statement: &[u8]) -> bool {
        let length = statement.len() as u64;
        let fits = self.bytes + length.next_multiple_of(BLOCK_BYTES) <= self.bytes_max;
        let path = self.path(self.next_sequence, STORED);
        if fits && files::write_durably(&path, statement, 0o600).is_ok() {
            self.append(self.next_sequence, length);
            return true;
        }
        self.report.dropped += 1;
        if self.control.save_report(&self.report).is_err() {
            // The disk is probably full, and this count needs no free space.
            self.control.note_dropped_write();
        }
        false
    }

    /// Marks the oldest statement as being sent and returns it, or returns `None` if the queue is
    /// empty. Call `finish_delivery` with the outcome.
    pub(crate) fn begin_delivery(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(&Entry { sequence, .. }) = self.entries.front() else {
            // The queue is empty, so save the count of replayed statements. A failure is ignored: every
            // loss is recorded already, and a full disk must not keep the replay from ending.
            if self.report != Report::default() {
                let _ = self.control.save_report(&self.report);
            }
            return Ok(None);
        };
        let path = self.path(sequence, STORED);
        let statement = fs::read(&path).map_err(io_context("read", &path))?;
        files::rename_durably(&path, &self.path(sequence, SENDING))?;
        Ok(Some(statement))
    }

    /// Records the outcome of sending the oldest statement. The statement stays queued only if the database
    /// did not execute it (`NotApplied`), because only then is it safe to send again.
    pub(crate) fn finish_delivery(&mut self, delivery: Delivery) -> Result<(), Error> {
        let Some(&Entry {
            sequence,
            disk_bytes,
        }) = self.entries.front()
        else {
            return Ok(());
        };
        let sending = self.path(sequence, SENDING);
        match delivery {
            Delivery::NotApplied => {
                return files::rename_durably(&sending, &self.path(sequence, STORED));
            }
            Delivery::Applied => {
                self.report.replayed += 1;
                files::remove_durably(&sending)?;
            }
            Delivery::Rejected | Delivery::InDoubt => self.skip(sequence, delivery)?,
        }
        self.entries.pop_front();
        self.bytes -= disk_bytes;
        Ok(())
    }

    /// Gives up the replay, and reports it as interrupted. Moves the statements to a directory where an
    /// operator can find them, so that no later plan applies them to newer data. Also clears
    /// `Flag::ACTIVE`, which tells the daemon that replicated writes are being stored.
    pub(crate) fn abandon(mut self) -> Result<(), Error> {
        self.report.interrupted = true;
        self.control.save_report(&self.report)?;
        let directory = self.control.queue_directory();
        files::rename_durably(&directory, &self.control.abandoned_directory())?;
        self.control.set(Flag::ACTIVE, false)
    }

    pub(crate) fn length(&self) -> usize {
        self.entries.len()
    }

    /// Reports that statements may be applied out of order. The listener calls this if the replay cannot
    /// catch up with the peers, and it then sends their new statements directly to the database.
    pub(crate) fn note_reordering(&mut self) -> Result<(), Error> {
        self.report.reordered = true;
        self.control.save_report(&self.report)
    }

    fn append(&mut self, sequence: u64, length: u64) {
        let disk_bytes = length.next_multiple_of(BLOCK_BYTES);
        self.entries.push_back(Entry {
            sequence,
            disk_bytes,
        });
        self.bytes += disk_bytes;
        self.next_sequence = sequence + 1;
    }

    /// Counts a statement that the database has rejected or that is in doubt, and moves it to the `skipped`
    /// directory. Only the newest `SKIPPED_KEPT` files there are kept. The report is saved first, so that a
    /// crash cannot leave the statement uncounted.
    fn skip(&mut self, sequence: u64, delivery: Delivery) -> Result<(), Error> {
        let (count, label) = match delivery {
            Delivery::Rejected => (&mut self.report.rejected, "rejected"),
            _ => (&mut self.report.in_doubt, "in-doubt"),
        };
        *count += 1;
        self.control.save_report(&self.report)?;
        let directory = self.control.skipped_directory();
        let mut skipped_files = files::entries(&directory)?;
        skipped_files.sort();
        for outdated in skipped_files.iter().rev().skip(SKIPPED_KEPT - 1) {
            files::remove_durably(outdated)?;
        }
        let now_ms = unix_ms();
        let name = format!("{now_ms}-{sequence:012}-{label}.json");
        files::rename_durably(&self.path(sequence, SENDING), &directory.join(name))
    }

    fn path(&self, sequence: u64, extension: &str) -> PathBuf {
        self.control
            .queue_directory()
            .join(format!("{sequence:012}.{extension}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_in_flight_at_a_crash_is_reported_and_not_resent() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        let mut queue = Queue::open(control.clone(), 1 << 20).unwrap();
        assert!(
            [b"a", b"b", b"c"]
                .iter()
                .all(|statement| queue.push(*statement))
        );
        assert_eq!(queue.begin_delivery().unwrap().unwrap(), b"a");
        drop(queue);

        let mut queue = Queue::open(control.clone(), 1 << 20).unwrap();
        assert!(queue.push(b"d"));
        let outcomes = [
            (b"b", Delivery::NotApplied),
            (b"b", Delivery::Applied),
            (b"c", Delivery::Rejected),
            (b"d", Delivery::Applied),
        ];
        for (statement, delivery) in outcomes {
            assert_eq!(queue.begin_delivery().unwrap().unwrap(), statement);
            queue.finish_delivery(delivery).unwrap();
        }
        assert_eq!(queue.begin_delivery().unwrap(), None);
        let report = control.report().unwrap();
        assert_eq!(
            (report.replayed, report.rejected, report.in_doubt),
            (2, 1, 1)
        );
        assert_eq!(
            files::entries(&control.skipped_directory()).unwrap().len(),
            2
        );
    }

    #[test]
    fn full_store_refuses_and_reports() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        let mut queue = Queue::open(control.clone(), 2 * BLOCK_BYTES).unwrap();
        assert_eq!(
            [b"a", b"b", b"c"].map(|statement| queue.push(statement)),
            [true, true, false]
        );
        assert_eq!(
            (control.report().unwrap().dropped, control.pending_count()),
            (1, 2)
        );
    }

    #[test]
    fn reordering_is_reported_as_a_loss() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        let mut queue = Queue::open(control.clone(), BLOCK_BYTES).unwrap();
        queue.note_reordering().unwrap();
        assert!(control.report().unwrap().reordered);
    }

    #[test]
    fn abandoned_statements_are_reported_and_never_replayed() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        let mut queue = Queue::open(control.clone(), BLOCK_BYTES).unwrap();
        assert!(queue.push(b"a"));
        queue.abandon().unwrap();
        assert!(control.report().unwrap().interrupted && control.is_finished());
        assert_eq!(Queue::open(control, BLOCK_BYTES).unwrap().length(), 0);
    }
}
