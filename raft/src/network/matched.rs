//! Tracks the highest log index that each follower has acknowledged to this leader in the current term.
//!
//! A conflict at or below that index means that the follower lost acknowledged entries, for example because it was
//! restored from an old copy of its directory. The client withholds that response from openraft and notifies the
//! follower, which then stops voting. openraft has no equivalent: by default it fails a debug assertion, and with
//! `allow_log_reversion` it replicates the log again and leaves the follower a voter.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

#[derive(Debug, Default)]
pub(super) struct Matched(Mutex<BTreeMap<u64, Reached>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Reached {
    term: u64,
    index: Option<u64>,
}

impl Matched {
    pub(super) fn note(&self, follower: u64, term: u64, index: Option<u64>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let reached = Reached { term, index };
        let known = all.entry(follower).or_insert(reached);
        *known = reached.max(*known);
    }

    /// The newest index that the follower acknowledged in `term`.
    pub(super) fn of(&self, follower: u64, term: u64) -> Option<u64> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let reached = all.get(&follower)?;
        reached.index.filter(|_| reached.term == term)
    }
}

#[cfg(test)]
mod tests {
    use super::Matched;

    #[test]
    fn what_a_follower_acknowledged_counts_for_its_term_and_never_falls() {
        let matched = Matched::default();
        matched.note(2, 5, Some(9));
        matched.note(2, 5, Some(7));
        assert_eq!(matched.of(2, 5), Some(9));
        assert_eq!([matched.of(3, 5), matched.of(2, 6)], [None, None]);
        matched.note(2, 6, Some(3));
        assert_eq!(matched.of(2, 6), Some(3));
    }
}
