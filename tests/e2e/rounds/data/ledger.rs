//! The values that one dataset on one node may hold, given the responses to its clients' writes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The time of the writes that fill a dataset before the roll.
pub const BEFORE_ROLL: Duration = Duration::ZERO;

/// A write to one record. The number identifies the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Write {
    Insert(u64),
    Update(u64),
    Delete,
}

impl Write {
    pub fn value(self) -> Option<u64> {
        match self {
            Self::Insert(value) | Self::Update(value) => Some(value),
            Self::Delete => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The request had no effect.
    Refused,
    /// The request may have an effect, even after later requests.
    Unknown,
}

/// Records by ID. The value is `None` if no client could have written it, or if the ID occurs twice.
pub type Records = BTreeMap<u64, Option<u64>>;

/// A value of `None` means that the record is absent.
#[derive(Debug, Clone, Default)]
struct Entry {
    acknowledged: Option<u64>,
    /// A later write whose outcome is unknown. No other write may follow it.
    pending: Option<Write>,
    written_at: Vec<Duration>,
}

#[derive(Debug, Clone, Default)]
pub struct Ledger(BTreeMap<u64, Entry>);

/// A record that contradicts an acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    pub id: u64,
    pub kind: MismatchKind,
    pub written_at: Vec<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MismatchKind {
    Missing,
    WrongValue,
    Undeleted,
}

impl Mismatch {
    /// Whether the record was written before the roll, and never since.
    pub fn is_original(&self) -> bool {
        self.written_at == [BEFORE_ROLL]
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} ({:?}, written at {:.1?})",
            self.id, self.kind, self.written_at
        )
    }
}

impl Ledger {
    pub fn record(&mut self, id: u64, write: Write, at: Duration, result: Result<(), Failure>) {
        if result == Err(Failure::Refused) {
            return;
        }
        let entry = self.0.entry(id).or_default();
        entry.written_at.push(at);
        match result {
            Ok(()) => entry.acknowledged = write.value(),
            Err(_) => entry.pending = Some(write),
        }
    }

    /// Returns the records that a client may update or delete, oldest first.
    pub fn writable_ids(&self) -> Vec<u64> {
        let entries = self.0.iter();
        let writable =
            entries.filter(|(_, entry)| entry.acknowledged.is_some() && entry.pending.is_none());
        writable.map(|(id, _)| *id).collect()
    }

    /// Ignores records that other nodes' clients wrote.
    pub fn compare(&self, stored: &Records) -> Vec<Mismatch> {
        let mismatches = self.0.iter().filter_map(|(&id, entry)| {
            let allows = |value| {
                entry.acknowledged == value || entry.pending.map(Write::value) == Some(value)
            };
            let kind = match stored.get(&id) {
                None if allows(None) => return None,
                Some(Some(value)) if allows(Some(*value)) => return None,
                None => MismatchKind::Missing,
                Some(_) if entry.acknowledged.is_none() => MismatchKind::Undeleted,
                Some(_) => MismatchKind::WrongValue,
            };
            let written_at = entry.written_at.clone();
            Some(Mismatch {
                id,
                kind,
                written_at,
            })
        });
        mismatches.collect()
    }
}

#[test]
fn only_acknowledged_writes_are_required() {
    let (mut ledger, later) = (Ledger::default(), Duration::from_secs(1));
    for id in 1..=4 {
        ledger.record(id, Write::Insert(10), BEFORE_ROLL, Ok(()));
    }
    ledger.record(2, Write::Update(20), later, Ok(()));
    ledger.record(3, Write::Delete, later, Ok(()));
    ledger.record(4, Write::Delete, later, Err(Failure::Unknown));
    ledger.record(5, Write::Insert(50), later, Err(Failure::Unknown));

    let intact = Records::from([(1, Some(10)), (2, Some(20)), (5, Some(50))]);
    assert_eq!(ledger.compare(&intact), []);
    let reverted = Records::from([(2, Some(10)), (3, Some(10)), (4, Some(10))]);
    let found = ledger.compare(&reverted);
    assert_eq!(
        Vec::from_iter(
            found
                .iter()
                .map(|record| (record.id, record.kind, record.is_original()))
        ),
        [
            (1, MismatchKind::Missing, true),
            (2, MismatchKind::WrongValue, false),
            (3, MismatchKind::Undeleted, false)
        ]
    );
}
