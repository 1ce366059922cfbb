//! Decides whether a node may have missed writes that its peers replicated, and when to report it.
//!
//! An Aegis peer tries three times to deliver a write, and then gives up for good. While the database is
//! down, a helper process on its host (the *listener*) stores the writes, and replays them later.
//!
//! - `ActivePlan` describes how the current plan protects those writes.
//! - `Watch` compares regular checks of the node (`Sample`), to find the *outages* in which neither the
//!   database nor a listener received writes. The `missed_writes` module then decides whether such an
//!   outage was harmless.
//! - `Report` holds what became of the writes that a listener stored.
//! - `Note` is one finding for the operator, and `Note::loss` decides whether it counts as a loss.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::data::table_gaps::TableGaps;
use aegis_updates_model::data::{CLIENT_WAIT, LossCause, LostData};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::{Progress, Status};
use aegis_updates_model::plans::review::Risk;
use aegis_updates_model::plans::spec::Kind;
use serde::{Deserialize, Serialize};

use super::row_gaps::RowFinding;

/// How long a peer waits for a response. If the listener or the daemon is suspended for longer than this,
/// a write may be missing or repeated.
pub const PAUSE_MAX_MS: u64 = 5_000;
/// How long after its first attempt a peer begins its third and last. Each attempt waits 5 s.
const LAST_ATTEMPT_MS: u64 = 10_000;
/// When a peer's last attempt times out.
const GIVES_UP_MS: u64 = 15_000;
/// A *stall* is a period in which the database does not respond. The time between two samples adds at
/// most this much to its length. A longer gap means that the daemon itself was not running, and the
/// database may have responded meanwhile.
const SAMPLE_GAP_MAX_MS: u64 = 2_000;

const MAY_MISS: &str = "so replicated writes may be missing";

/// What a host needs to know about an active plan in which its database may restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActivePlan {
    pub id: PlanId,
    /// The operator has accepted the loss of this node's replicated writes.
    pub accepts_loss: bool,
    /// Whether the host waits to report a possible loss to the cluster until the plan has ended, paused
    /// or begun its rollback. A reported loss pauses the plan, which would keep the plan from rolling a
    /// failed node back. Meanwhile, the loss is visible in the health data that the host sends to the
    /// leader.
    pub defers_reports: bool,
    /// The node's update, rollback or drain has been granted, and has not ended.
    pub is_node_in_progress: bool,
    /// The plan is a drain: an operator stops and starts the database, and the host does not.
    pub is_drain: bool,
}

impl ActivePlan {
    /// Returns `None` if the plan does not protect this node's replicated writes: it is neither a drain
    /// nor a restart with data checks, or it restores a database backup on this node.
    pub fn of(plan: &Plan, node: &NodeName) -> Option<Self> {
        // `plan.data` holds the options of the data checks. A drain is protected even without them.
        let is_drain = plan.kind == Kind::Drain;
        let is_checked = plan.data.as_ref().is_some_and(|it| !it.rehearse_only);
        let mut policies = plan.rollback_data.iter().chain(&plan.data);
        let is_granted = |it: &Progress| {
            matches!(
                it.status,
                Status::Updating { .. } | Status::RollingBack { .. }
            )
        };
        ((is_drain || is_checked) && plan.backup_to_restore(node).is_none()).then(|| Self {
            id: plan.id,
            accepts_loss: policies.any(|policy| policy.for_node(node).accepts(REPLICATED_WRITES)),
            defers_reports: plan.is_advancing() && plan.can_roll_back(),
            is_node_in_progress: plan.nodes.get(node).is_some_and(is_granted),
            is_drain,
        })
    }

    /// Whether a listener must run: this plan is working on the node, or has already restarted it.
    /// `restarted_by` is the last plan that stopped this database.
    ///
    /// After the restart, the listener stays in case the new process crashes. A node that the plan has
    /// not touched gets none. An operator may be replacing its data with a peer's, and a replay would
    /// then apply the stored writes twice.
    pub fn needs_listener(self, restarted_by: Option<PlanId>) -> bool {
        self.is_node_in_progress || restarted_by == Some(self.id)
    }
}

/// One observation of a node that peers replicate to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    pub at_ms: u64,
    pub receivers: Receivers,
    /// Firewall rules send every replicated write to the listener, even if the database's port is open.
    pub is_diverted: bool,
    /// How long the latest health probe waited, if it got no response.
    pub unanswered_ms: Option<u64>,
}

/// The processes that can receive a write. Each number is an ID that changes when its process is
/// replaced, so two samples show whether the same process was there throughout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receivers {
    /// `None` while the database's port is closed.
    pub database: Option<u64>,
    pub listener: Option<u64>,
}

/// Compares successive samples of a node during a plan. It is stored, so it also finds a restart of the
/// database that happened while no daemon ran.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watch {
    last: Option<Receivers>,
    /// `observe` has already returned a note for the current outage or stall.
    is_noted: bool,
    /// The time of the last sample, and how long the database had not responded by then.
    #[serde(skip)]
    stall: Option<(u64, u64)>,
}

impl Watch {
    /// Whether the database's port was closed at the last sample.
    pub fn is_down(&self) -> bool {
        self.last.is_some_and(|it| it.database.is_none())
    }

    /// Returns a note, once per outage, if a peer may have given up on a write since the last sample:
    ///
    /// - `Down`, if neither one database process nor one listener was there for the whole interval.
    /// - `Hung`, if the database has left probes unanswered for so long that a peer has no attempt left.
    pub fn observe(&mut self, sample: Sample) -> Option<Note> {
        let now = sample.receivers;
        let last = self.last.replace(now).unwrap_or(now);
        let stayed_open = now.database.is_some() && now.database == last.database;
        let was_covered = now.listener.is_some() && now.listener == last.listener;
        let stalled_ms = self.stall.map(|(at_ms, stalled_ms)| {
            stalled_ms + sample.at_ms.saturating_sub(at_ms).min(SAMPLE_GAP_MAX_MS)
        });
        let is_direct = stayed_open && !sample.is_diverted;
        let unanswered_ms = sample.unanswered_ms.filter(|_| is_direct);
        self.stall = unanswered_ms.map(|waited_ms| (sample.at_ms, stalled_ms.unwrap_or(waited_ms)));
        // A peer's request is waiting at the stalled database. If it can keep waiting there
        // (`is_direct`), the write is lost only when the peer's last attempt times out. If the process
        // has exited or the listener has taken over, the request was cut off. The write is then lost if
        // that was already the last attempt.
        let limit_ms = if is_direct {
            GIVES_UP_MS
        } else {
            LAST_ATTEMPT_MS
        };
        let note = match stalled_ms {
            _ if !stayed_open && !was_covered => Some(Note::Down),
            Some(for_ms) if for_ms >= limit_ms => Some(Note::Hung { for_ms }),
            _ => None,
        };
        let was_noted = std::mem::replace(&mut self.is_noted, note.is_some());
        note.filter(|_| !was_noted)
    }
}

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

    /// Each character is a second. A letter names a process, and `-` is none. In upper case, the
    /// database does not respond, or the listener diverts. A space is a second without a sample.
    fn watch(database: &str, listener: &str) -> Vec<Note> {
        let id = |it: u8| (it != b'-').then_some(it.to_ascii_lowercase().into());
        let seconds = (0..).zip(database.bytes().zip(listener.bytes().cycle()));
        let samples = seconds.filter(|(_, (database, _))| *database != b' ');
        let samples = samples.map(|(second, (database, listener))| Sample {
            at_ms: second * 1000,
            receivers: Receivers {
                database: id(database),
                listener: id(listener),
            },
            is_diverted: listener.is_ascii_uppercase(),
            unanswered_ms: (!database.is_ascii_lowercase()).then_some(0),
        });
        let mut watch = Watch::default();
        samples.filter_map(|sample| watch.observe(sample)).collect()
    }

    #[test]
    fn only_unprotected_outages_are_noted() {
        let hung = |for_ms| vec![Note::Hung { for_ms }];
        for (database, listener, expected) in [
            ("aaaa", "-", vec![]),
            ("a--b", "xxXX", vec![]),
            ("aaa-b", "X-YYY", vec![]),
            ("a  b", "x", vec![]),
            ("a--b", "-", vec![Note::Down]),
            ("a--b", "XXYY", vec![Note::Down]),
            ("a  b", "x--y", vec![Note::Down]),
            ("--a", "-xx", vec![Note::Down]),
            ("a-bb-c", "-", vec![Note::Down, Note::Down]),
            ("aAAAAAAAAAAAAAAaAAAa", "x", vec![]),
            ("aAAAAAAAAAAAAAAAAAAa", "x", hung(15_000)),
            ("aAAAAAAAAAAAAAAAAAAa", "X", vec![]),
            ("aA                 a", "x", vec![]),
            ("aAAAAAAAAA-b", "x", vec![]),
            ("aAAAAAAAAAA-b", "x", hung(10_000)),
            ("aAAAAAAAAAAAA", "xxxxxxxxxxxXX", hung(10_000)),
        ] {
            assert_eq!(watch(database, listener), expected, "{database} {listener}");
        }
    }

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
