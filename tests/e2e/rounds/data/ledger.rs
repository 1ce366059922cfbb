//! The values that one dataset on one node may hold, given the responses to its clients' writes.

use std::collections::BTreeMap;
use std::fmt;

use super::client::{Failure, Records, Write};

/// A value of `None` means that the record is absent.
#[derive(Debug, Default)]
struct Entry {
    acknowledged: Option<u64>,
    /// The values of later writes whose outcome is unknown.
    possible: Vec<Option<u64>>,
    /// Whether a write timed out. It may still take effect, so no other write may follow it.
    is_frozen: bool,
}

#[derive(Debug, Default)]
pub struct Ledger(BTreeMap<u64, Entry>);

/// The records that contradict an acknowledged write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Discrepancy {
    pub missing: Vec<u64>,
    pub wrong_value: Vec<u64>,
    pub undeleted: Vec<u64>,
    /// The number of records that were compared.
    pub total: usize,
}

impl Ledger {
    pub fn record(&mut self, id: u64, write: Write, result: Result<(), Failure>) {
        if result == Err(Failure::Refused) {
            return;
        }
        let value = match write {
            Write::Insert(value) | Write::Update(value) => Some(value),
            Write::Delete => None,
        };
        let entry = self.0.entry(id).or_default();
        if result.is_ok() {
            entry.acknowledged = value;
            entry.possible.clear();
        } else {
            entry.possible.push(value);
            entry.is_frozen = result == Err(Failure::TimedOut);
        }
    }

    /// Returns the records that a client may update or delete.
    pub fn writable_ids(&self) -> Vec<u64> {
        let entries = self.0.iter();
        let writable =
            entries.filter(|(_, entry)| entry.acknowledged.is_some() && !entry.is_frozen);
        writable.map(|(id, _)| *id).collect()
    }

    /// Ignores records that other nodes' clients wrote.
    pub fn compare(&self, stored: &Records) -> Option<Discrepancy> {
        let mut found = Discrepancy::default();
        for (id, entry) in &self.0 {
            let allows = |value| entry.acknowledged == value || entry.possible.contains(&value);
            match stored.get(id) {
                None if allows(None) => {}
                Some(Some(value)) if allows(Some(*value)) => {}
                None => found.missing.push(*id),
                Some(_) if entry.acknowledged.is_none() => found.undeleted.push(*id),
                Some(_) => found.wrong_value.push(*id),
            }
        }
        let total = self.0.len();
        (found != Discrepancy::default()).then_some(Discrepancy { total, ..found })
    }
}

impl fmt::Display for Discrepancy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "of {} records, {} are missing, {} have a wrong value and {} deleted ones are back",
            self.total,
            self.missing.len(),
            self.wrong_value.len(),
            self.undeleted.len()
        )
    }
}

#[test]
fn only_acknowledged_writes_are_required() {
    let mut ledger = Ledger::default();
    for id in 1..=4 {
        ledger.record(id, Write::Insert(10), Ok(()));
    }
    ledger.record(2, Write::Update(20), Ok(()));
    ledger.record(3, Write::Delete, Ok(()));
    ledger.record(4, Write::Delete, Err(Failure::Broken));
    ledger.record(5, Write::Insert(50), Err(Failure::TimedOut));

    let intact = Records::from([(1, Some(10)), (2, Some(20)), (5, Some(50))]);
    assert_eq!(ledger.compare(&intact), None);
    let reverted = Records::from([(2, Some(10)), (3, Some(10)), (4, Some(10))]);
    let expected = Discrepancy {
        missing: vec![1],
        wrong_value: vec![2],
        undeleted: vec![3],
        total: 5,
    };
    assert_eq!(ledger.compare(&reverted), Some(expected));
}
