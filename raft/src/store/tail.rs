//! An in-memory cache of the newest log entries. Each entry is read right after it is written: once
//! for every follower, and once to be applied.

use std::collections::VecDeque;
use std::ops::Range;

use crate::types::Entry;

/// The cache size, in encoded bytes. It is more than the busiest cluster has in flight, and less
/// than the limit for one replication request.
const BYTES_MAX: usize = 256 << 10;

/// Consecutive entries, each with its encoded size.
#[derive(Default)]
pub(super) struct Tail {
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
}

impl Tail {
    /// Adds an entry and evicts the oldest ones beyond `BYTES_MAX`. If the entry does not follow
    /// the last one, the cache is cleared first.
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

    /// Returns the entries in `indexes`, or `None` unless all of them are cached.
    pub(super) fn get(&self, indexes: Range<u64>) -> Option<Vec<Entry>> {
        let first = self.entries.front()?.0.log_id.index;
        let offset_of = |index: u64| usize::try_from(index.checked_sub(first)?).ok();
        let (start, end) = (offset_of(indexes.start)?, offset_of(indexes.end)?);
        let cached =
            (start <= end && end <= self.entries.len()).then(|| self.entries.range(start..end))?;
        Some(cached.map(|(entry, _)| entry.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, EntryPayload, LogId};

    #[test]
    fn get_returns_the_whole_range_or_none() {
        // Pushes entries with the given indexes into a cache that has room for three, then reads
        // `range`.
        let push_and_get = |pushed: &[u64], range| {
            let mut tail = Tail::default();
            for index in pushed {
                let log_id = LogId::new(CommittedLeaderId { term: 1, node: 1 }, *index);
                tail.push(
                    Entry {
                        log_id,
                        payload: EntryPayload::Blank,
                    },
                    BYTES_MAX / 3,
                );
            }
            Some(
                tail.get(range)?
                    .iter()
                    .map(|entry| entry.log_id.index)
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(push_and_get(&[1, 2, 3, 4], 2..5), Some(vec![2, 3, 4]));
        assert_eq!(push_and_get(&[1, 2, 3, 4], 1..3), None, "too old");
        assert_eq!(push_and_get(&[1, 2], 2..4), None, "not written yet");
        assert_eq!(
            push_and_get(&[1, 2, 9], 2..4),
            None,
            "a snapshot left a gap"
        );
    }
}
