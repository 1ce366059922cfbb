//! Tells the operator what became of the writes that peers replicated to a node while a plan restarted it.
//!
//! The listener stores those writes, replays them, and sums up the result in a `Report`. A `Note` is one
//! finding, from that report or from another check, and `Note::loss` decides whether it counts as a loss.

use aegis_updates_model::data::table_gaps::TableGaps;
use aegis_updates_model::data::{CLIENT_WAIT, LossCause, LostData};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::review::Risk;
use serde::{Deserialize, Serialize};

use crate::data::evidence::row_gaps::RowFinding;

const MAY_MISS: &str = "so replicated writes may be missing";

/// What happened to the writes that a listener received.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub replayed: u64,
    pub rejected: u64,
    /// Writes that were sent without a response, and may or may not have been applied.
    pub in_doubt: u64,
    /// Requests that the listener refused because its store was full. Peers try each write up to three
    /// times, so this is not a count of writes.
    pub dropped: u64,
    /// A listener ended before it had delivered its writes.
    pub interrupted: bool,
    /// The replay could not catch up, so new writes reached the database before older stored ones.
    pub reordered: bool,
    /// The listener did not run for longer than a peer waits, as on a suspended host.
    pub paused: bool,
}

impl Report {
    /// Returns a note for each event in the report. `skipped` is the directory that keeps the rejected
    /// and in-doubt statements. The notes name it instead of quoting statements, which can contain
    /// private data.
    pub fn notes(&self, skipped: &str) -> Vec<Note> {
        let notes = [
            (self.replayed > 0).then_some(Note::Replayed(self.replayed)),
            (self.rejected > 0).then(|| Note::Rejected(self.rejected, skipped.to_owned())),
            (self.in_doubt > 0).then(|| Note::InDoubt(self.in_doubt, skipped.to_owned())),
            (self.dropped > 0).then_some(Note::StoreFull(self.dropped)),
            self.interrupted.then_some(Note::Interrupted),
            self.reordered.then_some(Note::Reordered),
            self.paused.then_some(Note::Paused),
        ];
        notes.into_iter().flatten().collect()
    }
}

/// A finding about replicated writes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Note {
    #[error("replicated writes stored and replayed: {0}")]
    Replayed(u64),
    #[error("replicated writes that the database rejected: {0}; see {1}")]
    Rejected(u64, String),
    #[error("replicated writes that may not have been applied, and were not resent: {0}; see {1}")]
    InDoubt(u64, String),
    #[error("replicated writes are missing: the store was full and refused {0} requests")]
    StoreFull(u64),
    #[error("the write listener was interrupted, {MAY_MISS}")]
    Interrupted,
    #[error(
        "the replay could not keep up, so new replicated writes were applied before older ones"
    )]
    Reordered,
    #[error("the host, or aegis-updates on it, did not run for over 5s, {MAY_MISS}")]
    Paused,
    /// The address from which this peer connects is unknown. The firewall rules may therefore have shut
    /// the peer out like a client, instead of diverting it to the listener.
    #[error("the address from which peer {0} connects is unknown, {MAY_MISS} or out of order")]
    Unmeasured(String),
    #[error("the database was down without a write listener, {MAY_MISS}")]
    Down,
    /// The database failed to start, so the host made a last attempt without the firewall rules that send
    /// the peers' writes to the listener.
    #[error("the database was started without a write listener, {MAY_MISS} or out of order")]
    SteppedAside,
    /// More statements fail on the new release. Aegis does not count the peers' statements separately, so
    /// replicated writes may be among them.
    #[error("the failing statements can include those of peers, {MAY_MISS}")]
    StatementsFailed,
    #[error(
        "the restart stalled or took over {CLIENT_WAIT}, so any direct clients were refused for part of it"
    )]
    ClientsRefused,
    /// Clients had to wait during the restart, but none was refused.
    #[error("clients were held for at most {seconds} s")]
    ClientsHeld { seconds: u64 },
    #[error("the database did not respond for {}s, {MAY_MISS}", .for_ms / 1000)]
    Hung { for_ms: u64 },
    /// The result of comparing this node's row counts with its peers'.
    #[error("{0}")]
    Rows(RowFinding),
    /// These tables lack rows that the peers have after an outage. `Note::loss` returns nothing for this
    /// note, because the host reports the missing rows itself, in place of the outage's `possible_loss`.
    #[error("after the outage, {0}")]
    Gaps(TableGaps),
}

impl From<&Note> for NodeFinding {
    fn from(note: &Note) -> Self {
        let kind = match *note {
            Note::Replayed(writes) => FindingKind::Replayed { writes },
            Note::ClientsHeld { seconds } => FindingKind::Held { seconds },
            Note::ClientsRefused => FindingKind::NeedsReview {
                risk: Risk::ClientsRefused,
            },
            _ => FindingKind::Notice,
        };
        Self::new(kind, note)
    }
}

impl Note {
    /// Returns the loss to report for this finding. Returns `None` if the finding implies no loss, or if
    /// the operator has accepted the loss of replicated writes (`is_accepted`).
    pub fn loss(&self, is_accepted: bool) -> Option<LostData> {
        let (records, cause) = match self {
            Self::ClientsRefused
            | Self::ClientsHeld { .. }
            | Self::Replayed(_)
            | Self::Rows(_)
            | Self::Gaps(_) => {
                return None;
            }
            // A rejected write counts as lost. The peer has applied it, and stopped retrying when the
            // listener acknowledged it. The replay may have failed only because the rows or the binary
            // had changed by then, and Aegis's error is too vague to rule that out.
            Self::Rejected(writes, _) | Self::InDoubt(writes, _) => {
                (Some(*writes), LossCause::Interrupted)
            }
            Self::Interrupted
            | Self::Paused
            | Self::Unmeasured(_)
            | Self::Down
            | Self::SteppedAside
            | Self::StatementsFailed
            | Self::Hung { .. } => (None, LossCause::Interrupted),
            Self::StoreFull(_) => (None, LossCause::StoreFull),
            Self::Reordered => (None, LossCause::Reordered),
        };
        (!is_accepted).then(|| LostData::new(REPLICATED_WRITES, records, cause))
    }
}

/// Returns the loss of a period in which an unknown number of writes may have been missed.
pub fn possible_loss() -> LostData {
    LostData::new(REPLICATED_WRITES, None, LossCause::Interrupted)
}

/// Whether a loss must pause the plan at once. That holds only if the listener's store for writes was
/// full: writes are then certainly missing, and the next node's restart would lose writes in the same
/// way.
pub fn pauses_plan(loss: &LostData) -> bool {
    loss.cause == LossCause::StoreFull
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_yields_losses_unless_they_are_accepted() {
        for (report, expected) in [
            (r#"{"replayed":3}"#, None),
            (
                r#"{"replayed":3,"rejected":1}"#,
                Some((Some(1), LossCause::Interrupted, false)),
            ),
            (
                r#"{"in_doubt":2}"#,
                Some((Some(2), LossCause::Interrupted, false)),
            ),
            (
                r#"{"interrupted":true}"#,
                Some((None, LossCause::Interrupted, false)),
            ),
            (
                r#"{"reordered":true}"#,
                Some((None, LossCause::Reordered, false)),
            ),
            (
                r#"{"paused":true}"#,
                Some((None, LossCause::Interrupted, false)),
            ),
            (r#"{"dropped":6}"#, Some((None, LossCause::StoreFull, true))),
        ] {
            let notes = serde_json::from_str::<Report>(report).unwrap().notes("");
            let loss = |is_accepted| notes.iter().find_map(|note| note.loss(is_accepted));
            let found = loss(false).map(|it| (it.records, it.cause, pauses_plan(&it)));
            assert_eq!((found, loss(true)), (expected, None), "{report}");
        }
    }
}
