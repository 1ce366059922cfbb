//! An in-memory buffer of the newest records of the journal, the cluster's audit log. Without it,
//! every client that streams the journal would read the same rows from disk.
//!
//! A `JournalCursor` identifies a record by the index of the Raft log entry that produced it and
//! its ordinal within that entry.

use std::collections::VecDeque;
use std::sync::Arc;

use aegis_updates_cluster::journal::record::Record;

use super::service::JournalCursor;

/// Covers several seconds on the busiest cluster, in a few hundred kilobytes.
const RECORDS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct JournalBuffer {
    records: VecDeque<Arc<Record>>,
    /// The buffer holds every record after this position.
    starts_after: JournalCursor,
}

impl JournalBuffer {
    /// Creates an empty buffer for the records that follow the log entry at `index`.
    pub(crate) const fn after_entry(index: u64) -> Self {
        Self {
            records: VecDeque::new(),
            starts_after: (index, u32::MAX),
        }
    }

    pub(crate) fn add(&mut self, records: Vec<Record>) {
        self.records.extend(records.into_iter().map(Arc::new));
        while self.records.len() > RECORDS_MAX {
            if let Some(oldest) = self.records.pop_front() {
                self.starts_after = cursor(&oldest);
            }
        }
    }

    /// Returns up to `limit` records after `after`, oldest first, or `None` if the buffer does not
    /// reach back that far.
    pub(crate) fn after(&self, after: JournalCursor, limit: usize) -> Option<Vec<Arc<Record>>> {
        if after < self.starts_after {
            return None;
        }
        let skipped = self
            .records
            .partition_point(|record| cursor(record) <= after);
        Some(
            self.records
                .iter()
                .skip(skipped)
                .take(limit)
                .cloned()
                .collect(),
        )
    }
}

fn cursor(record: &Record) -> JournalCursor {
    (record.index, record.ordinal)
}

#[cfg(test)]
mod tests {
    use aegis_updates_cluster::journal::fact::Fact;
    use aegis_updates_model::base::digest::Digest;

    use super::*;

    fn record(index: u64) -> Record {
        Record {
            index,
            ordinal: 0,
            term: 1,
            run_ms: 0,
            wall_ms: 0,
            actor: "a".to_owned(),
            reason: None,
            fact: Fact::MembershipClosed { done: true },
            chain: Digest::of(b""),
            stored_fact: None,
        }
    }

    #[test]
    fn after_returns_records_only_within_the_buffer() {
        let mut buffer = JournalBuffer::after_entry(10);
        buffer.add(vec![record(12), record(15)]);
        let after = |buffer: &JournalBuffer, cursor, limit| {
            let records = buffer.after(cursor, limit)?;
            Some(
                records
                    .iter()
                    .map(|record| record.index)
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(
            after(&buffer, (10, 0), 9),
            None,
            "record (10, 1) may exist outside the buffer"
        );
        assert_eq!(after(&buffer, (10, u32::MAX), 9), Some(vec![12, 15]));
        assert_eq!(after(&buffer, (12, 0), 9), Some(vec![15]));
        assert_eq!(after(&buffer, (15, 0), 9), Some(Vec::new()));
        let last = 100 + RECORDS_MAX as u64;
        buffer.add((100..last).map(record).collect());
        assert_eq!(after(&buffer, (12, 0), 9), None, "record 15 was evicted");
        assert_eq!(after(&buffer, (15, 0), 2), Some(vec![100, 101]));
    }
}
