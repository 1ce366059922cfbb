//! Decides whether a node missed replicated writes in an outage during a plan.
//!
//! Peers replicate their SQL writes to the node. While its database is down, a helper process (the
//! *listener*) normally stores those writes. An *outage* is a period in which neither received them, such
//! as a reboot.
//!
//! An outage is a possible loss until it is proven harmless. Equal row counts are no proof, because an
//! `UPDATE` changes no count. The host therefore compares a digest (hash) of each peer's SQL files before
//! and after the outage. If no digest has changed, no peer had a write to send.
//!
//! Row counts can still show a definite loss. A *gap* is a difference between a table's row count on this
//! node and on the peers.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::table_gaps::TableGaps;
use serde::{Deserialize, Serialize};

/// How long the host waits for the database to return, before it reports a possible loss.
const RETURN_TIMEOUT_MS: u64 = 120_000;
/// How long the host waits for the peers' evidence once the database has returned. After a boot, the
/// network may come up later than the database.
const PEERS_TIMEOUT_MS: u64 = 20_000;

/// The digest of each peer's SQL files. A peer that has not provided one has no entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlDigests(pub BTreeMap<String, Digest>);

/// What the digests show about the peers' SQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeersSql {
    Unchanged,
    /// A peer's digest has changed, or none is known from before the outage.
    MayHaveChanged,
    /// A peer has yet to provide its present digest.
    Unknown,
}

impl SqlDigests {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Compares these digests from before an outage with the `present` ones, for each of the `peers`. An
    /// empty list of peers proves nothing, and so yields `MayHaveChanged`.
    pub fn compare(&self, present: &Self, peers: &[String]) -> PeersSql {
        if peers.is_empty() {
            return PeersSql::MayHaveChanged;
        }
        let mut result = PeersSql::Unchanged;
        for peer in peers {
            match (self.0.get(peer), present.0.get(peer)) {
                (Some(before), Some(after)) if before == after => {}
                (Some(_), None) => result = PeersSql::Unknown,
                _ => return PeersSql::MayHaveChanged,
            }
        }
        result
    }
}

/// What a host has read from the peers after the outage.
#[derive(Debug, Clone)]
pub struct Evidence {
    pub peers: PeersSql,
    /// The gaps in the tables that had as many rows as the peers' before the outage.
    pub gaps: TableGaps,
    /// The row count of every table could be compared with every peer's, so `gaps` is complete.
    pub is_compared: bool,
}

/// What to report about an outage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    NothingMissed,
    /// The row counts show no gap, but the digests do not prove that no write was missed.
    PossibleLoss,
    /// These tables differ from the peers'.
    Gaps(TableGaps),
}

/// Judges an outage that is still going on after `waited_ms`. Returns `None` to keep waiting for the
/// database. After `RETURN_TIMEOUT_MS`, it reports a possible loss without any evidence from the peers.
pub fn judge_ongoing(waited_ms: u64) -> Option<Verdict> {
    (waited_ms >= RETURN_TIMEOUT_MS).then_some(Verdict::PossibleLoss)
}

/// Returns the verdict on an outage that ended `waited_ms` ago, or `None` to ask the peers again.
pub fn judge_ended(evidence: Evidence, waited_ms: u64) -> Option<Verdict> {
    let Evidence {
        peers,
        gaps,
        is_compared,
    } = evidence;
    match peers {
        // Missing rows are a loss even if the peers are unchanged, because a power cut can also lose
        // writes that had arrived before the outage.
        _ if gaps.lacks_rows() => Some(Verdict::Gaps(gaps)),
        // The peers had no write to send. Even if this node has more rows than they do, it cannot have missed
        // a `DELETE`.
        PeersSql::Unchanged => Some(Verdict::NothingMissed),
        // A peer may have written. Report that once the row counts are compared, or after
        // `PEERS_TIMEOUT_MS`. Until then, ask the peers again.
        PeersSql::MayHaveChanged if is_compared => Some(unproven(gaps)),
        _ if waited_ms >= PEERS_TIMEOUT_MS => Some(unproven(gaps)),
        PeersSql::MayHaveChanged | PeersSql::Unknown => None,
    }
}

/// Returns the verdict on an outage that could not be proven harmless.
fn unproven(gaps: TableGaps) -> Verdict {
    if gaps.is_empty() {
        Verdict::PossibleLoss
    } else {
        Verdict::Gaps(gaps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the content of a peer's files, and `?` is no digest.
    fn digests(letters: &str) -> SqlDigests {
        let known = letters.bytes().enumerate().filter(|(_, it)| *it != b'?');
        let entries = known.map(|(peer, letter)| (peer.to_string(), Digest::of(&[letter])));
        SqlDigests(entries.collect())
    }

    #[test]
    fn only_equal_digests_of_every_peer_are_proof() {
        for (before, after, expected) in [
            ("ab", "ab", PeersSql::Unchanged),
            ("ab", "ac", PeersSql::MayHaveChanged),
            ("ab", "?c", PeersSql::MayHaveChanged),
            ("a?", "ab", PeersSql::MayHaveChanged),
            ("a?", "a?", PeersSql::MayHaveChanged),
            ("", "", PeersSql::MayHaveChanged),
            ("ab", "?b", PeersSql::Unknown),
        ] {
            let peers = Vec::from_iter((0..before.len()).map(|it| it.to_string()));
            let found = digests(before).compare(&digests(after), &peers);
            assert_eq!(found, expected, "{before} {after}");
        }
    }

    #[test]
    fn loss_is_withdrawn_only_with_proof_and_without_missing_rows() {
        use PeersSql::{MayHaveChanged, Unchanged, Unknown};
        use Verdict::{Gaps, NothingMissed, PossibleLoss};

        let gap = |rows: i64| TableGaps([("t".to_owned(), rows)].into());
        let level = TableGaps::default;
        let late = PEERS_TIMEOUT_MS;
        for (peers, gaps, is_compared, waited_ms, expected) in [
            (Unchanged, level(), true, 0, Some(NothingMissed)),
            (Unchanged, gap(2), true, 0, Some(NothingMissed)),
            (Unchanged, gap(-2), true, 0, Some(Gaps(gap(-2)))),
            (MayHaveChanged, level(), true, 0, Some(PossibleLoss)),
            (MayHaveChanged, gap(2), true, 0, Some(Gaps(gap(2)))),
            (MayHaveChanged, level(), false, 0, None),
            (MayHaveChanged, level(), false, late, Some(PossibleLoss)),
            (Unknown, gap(-2), true, 0, Some(Gaps(gap(-2)))),
            (Unknown, level(), true, 0, None),
            (Unknown, level(), true, late, Some(PossibleLoss)),
        ] {
            let evidence = Evidence {
                peers,
                gaps,
                is_compared,
            };
            let verdict = judge_ended(evidence.clone(), waited_ms);
            assert_eq!(verdict, expected, "{evidence:?} {waited_ms}");
        }
    }

    #[test]
    fn database_that_stays_down_is_a_possible_loss() {
        assert_eq!(judge_ongoing(RETURN_TIMEOUT_MS - 1), None);
        let verdict = judge_ongoing(RETURN_TIMEOUT_MS);
        assert_eq!(verdict, Some(Verdict::PossibleLoss));
    }
}
