//! The newest entries of the log, in memory. Each is read right after it was written: once for every follower, and once to be
//! applied.

use std::collections::VecDeque;
use std::ops::Range;

use crate::types::Entry;

/// As they are stored. More than is under way on the busiest cluster, and less than one replication request may carry.
const BYTES_MAX: usize = 256 << 10;

/// Entries without a gap, each with its size.
#[derive(Default)]
pub(super) struct Tail {
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
}

impl Tail {
    pub(super) fn push(&mut self, entry: Entry, bytes: usize) {
        if self
            .entries
            .back()
            .is_some_and(|(last, _)| last.log_id.index + 1 != entry.log_id.index)
        {
            self.clear();
        }
        self.entries.push_back((entry, bytes));
        self.bytes += bytes;
        while self.bytes > BYTES_MAX
            && let Some((_, bytes)) = self.entries.pop_front()
        {
            self.bytes -= bytes;
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// `None` unless all of them are here.
    pub(super) fn get(&self, indexes: Range<u64>) -> Option<Vec<Entry>> {
        let first = self.entries.front()?.0.log_id.index;
        let place = |index: u64| usize::try_from(index.checked_sub(first)?).ok();
        let (start, end) = (place(indexes.start)?, place(indexes.end)?);
        let found =
            (start <= end && end <= self.entries.len()).then(|| self.entries.range(start..end))?;
        Some(found.map(|(entry, _)| entry.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Elected, EntryPayload, LogId};

    #[test]
    fn it_gives_all_that_is_asked_for_or_nothing() {
        let after = |pushed: &[u64], asked| {
            let mut tail = Tail::default();
            for index in pushed {
                let log_id = LogId::new(Elected { term: 1, node: 1 }, *index);
                tail.push(
                    Entry {
                        log_id,
                        payload: EntryPayload::Blank,
                    },
                    BYTES_MAX / 3,
                );
            }
            Some(
                tail.get(asked)?
                    .iter()
                    .map(|entry| entry.log_id.index)
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(after(&[1, 2, 3, 4], 2..5), Some(vec![2, 3, 4]));
        assert_eq!(after(&[1, 2, 3, 4], 1..3), None, "too old");
        assert_eq!(after(&[1, 2], 2..4), None, "not written yet");
        assert_eq!(after(&[1, 2, 9], 2..4), None, "an image came between");
    }
}
