//! A summary of the entries that a member has applied, and the rules for comparing two summaries.
//!
//! Applied entries are committed, so in a sound cluster all summaries describe parts of one log.
//! A contradiction proves a fork. A part that either summary lacks proves nothing.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::types::LogIdRecord;

/// The summary is written with every applied batch, at about 30 bytes per term.
const TERMS_MAX: usize = 32;

/// The most recent applied terms, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct History(Vec<Span>);

/// The consecutive entries `first..=last` of one term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SpanRecord", into = "SpanRecord")]
struct Span {
    term: u64,
    leader: u64,
    first: u64,
    last: u64,
    /// The value of `digest` after the first payload. Restored members can elect the same leader
    /// in the same term again, and this distinguishes the two terms whatever their lengths.
    opening: Option<u64>,
    /// A hash chain over the payloads.
    digest: Option<u64>,
}

/// The serialized form of a span, without field names.
#[derive(Serialize, Deserialize)]
struct SpanRecord(u64, u64, u64, u64, Option<u64>, Option<u64>);

impl History {
    /// Adds an applied entry. `payload` is empty for Raft's own entries.
    pub(crate) fn record(&mut self, id: LogIdRecord, payload: &[u8]) {
        let continues = |span: &mut Span| span.term == id.term && span.last + 1 == id.index;
        let mut span = self.0.pop_if(continues).unwrap_or(Span::at(id));
        span.last = id.index;
        if !payload.is_empty() {
            let hash = Sha256::new()
                .chain_update(span.digest.unwrap_or(0).to_le_bytes())
                .chain_update(id.index.to_le_bytes())
                .chain_update(payload)
                .finalize();
            let hash: [u8; 32] = hash.into();
            span.digest = hash.first_chunk().copied().map(u64::from_le_bytes);
            span.opening = span.opening.or(span.digest);
        }
        if self.0.len() >= TERMS_MAX {
            self.0.remove(0);
        }
        self.0.push(span);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the summary of the newest term only.
    pub(crate) fn newest(&self) -> Self {
        Self(self.0.last().copied().into_iter().collect())
    }

    /// Returns an index at or before which the two histories differ, if there is proof of one.
    pub(crate) fn conflict(&self, other: &Self) -> Option<u64> {
        other
            .0
            .iter()
            .filter_map(|span| self.conflict_with_span(span))
            .min()
    }

    /// Like `conflict`, for a log that contains the entry `id`.
    pub(crate) fn conflict_with_entry(&self, id: LogIdRecord) -> Option<u64> {
        self.conflict_with_span(&Span::at(id))
    }

    fn conflict_with_span(&self, other: &Span) -> Option<u64> {
        let conflicts = self.0.iter().filter(|span| span.contradicts(other));
        conflicts.map(|span| span.last.min(other.last)).min()
    }
}

impl Span {
    const fn at(id: LogIdRecord) -> Self {
        Self {
            term: id.term,
            leader: id.leader,
            first: id.index,
            last: id.index,
            opening: None,
            digest: None,
        }
    }

    /// Returns whether no log can contain both spans.
    fn contradicts(&self, other: &Self) -> bool {
        let differ = |a: Option<u64>, b: Option<u64>| a.zip(b).is_some_and(|(a, b)| a != b);
        match self.term.cmp(&other.term) {
            Ordering::Less => self.last >= other.first,
            Ordering::Greater => other.last >= self.first,
            Ordering::Equal if self.leader != other.leader => true,
            // A member that was upgraded during this term has hashed only a part of it.
            Ordering::Equal if self.first != other.first => false,
            Ordering::Equal if self.last == other.last => differ(self.digest, other.digest),
            Ordering::Equal => differ(self.opening, other.opening),
        }
    }
}

impl From<SpanRecord> for Span {
    fn from(SpanRecord(term, leader, first, last, opening, digest): SpanRecord) -> Self {
        Self {
            term,
            leader,
            first,
            last,
            opening,
            digest,
        }
    }
}

impl From<Span> for SpanRecord {
    fn from(span: Span) -> Self {
        Self(
            span.term,
            span.leader,
            span.first,
            span.last,
            span.opening,
            span.digest,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::{decode, encode};

    /// Summarizes `log` from the index `from`. Each entry is a term and a payload.
    fn history(log: &[(u64, &str)], from: usize) -> History {
        let mut history = History::default();
        for (index, &(term, payload)) in (0..).zip(log).skip(from) {
            history.record(
                LogIdRecord {
                    term,
                    leader: 1,
                    index,
                },
                payload.as_bytes(),
            );
        }
        decode("history", &encode(&history).unwrap()).unwrap()
    }

    #[test]
    fn parts_of_one_log_never_conflict() {
        let log = [
            (1, ""),
            (1, "a"),
            (1, "b"),
            (2, ""),
            (4, ""),
            (4, "c"),
            (4, "d"),
        ];
        let parts: Vec<History> = (0..=log.len())
            .flat_map(|end| (0..=end).map(move |from| history(&log[..end], from)))
            .collect();
        for a in &parts {
            for b in &parts {
                assert_eq!(a.conflict(b), None, "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn forks_conflict_in_both_directions() {
        let intact = history(&[(1, "a"), (2, ""), (2, "b"), (2, "c")], 0);
        let forks: [&[(u64, &str)]; 5] = [
            &[(1, "a"), (3, "")],
            &[(1, "a"), (1, "x")],
            // These reuse the log IDs.
            &[(1, "a"), (2, ""), (2, "x")],
            &[(1, "a"), (2, ""), (2, "b"), (2, "x")],
            &[(1, "a"), (2, ""), (2, "x"), (2, "c"), (2, "d")],
        ];
        for log in forks {
            let fork = history(log, 0);
            assert!(intact.conflict(&fork).is_some(), "{log:?}");
            assert_eq!(intact.conflict(&fork), fork.conflict(&intact));
        }
    }

    #[test]
    fn new_term_must_start_after_the_applied_entries() {
        let applied = history(&[(1, "a"), (1, "b")], 0);
        let entry = |index| LogIdRecord {
            term: 2,
            leader: 2,
            index,
        };
        assert_eq!(applied.conflict_with_entry(entry(1)), Some(1));
        assert_eq!(applied.conflict_with_entry(entry(2)), None);
    }

    #[test]
    fn only_the_newest_terms_are_kept() {
        let log: Vec<_> = (0..100).map(|term| (term, "a")).collect();
        assert_eq!(history(&log, 0), history(&log, 100 - TERMS_MAX));
    }
}
