//! Tracks the highest log index that each follower has acknowledged to this leader in the current term.
//!
//! A conflict at or below that index means that the follower lost acknowledged entries, for example because it was
//! restored from an old copy of its directory. The client withholds that response from openraft and notifies the
//! follower, which then stops voting. openraft has no equivalent: by default it fails a debug assertion, and with
//! `allow_log_reversion` it replicates the log again and leaves the follower a voter.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::mutex::MutexExt as _;

#[derive(Debug, Default)]
pub(super) struct MatchedIndexes(Mutex<BTreeMap<u64, Acknowledged>>);

/// Ordered by term and then by index, so that a newer term replaces an older one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Acknowledged {
    term: u64,
    index: Option<u64>,
}

impl MatchedIndexes {
    pub(super) fn record(&self, follower: u64, term: u64, index: Option<u64>) {
        let mut by_follower = self.0.locked();
        let acknowledged = Acknowledged { term, index };
        let highest = by_follower.entry(follower).or_insert(acknowledged);
        *highest = acknowledged.max(*highest);
    }

    /// The newest index that the follower acknowledged in `term`.
    pub(super) fn get(&self, follower: u64, term: u64) -> Option<u64> {
        let by_follower = self.0.locked();
        let acknowledged = by_follower.get(&follower)?;
        acknowledged.index.filter(|_| acknowledged.term == term)
    }
}

#[cfg(test)]
mod tests {
    use super::MatchedIndexes;

    #[test]
    fn matched_index_is_monotonic_within_a_term() {
        let matched = MatchedIndexes::default();
        matched.record(2, 5, Some(9));
        matched.record(2, 5, Some(7));
        assert_eq!(matched.get(2, 5), Some(9));
        assert_eq!([matched.get(3, 5), matched.get(2, 6)], [None, None]);
        matched.record(2, 6, Some(3));
        assert_eq!(matched.get(2, 6), Some(3));
    }
}
