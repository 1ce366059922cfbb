//! Checks write durability (invariant I12) at the end of a chaos test. An acknowledged write must
//! be present and a write reported as not written must be absent. A write with an unknown outcome
//! may be either.
//!
//! Each write creates an API token with a unique name, so it can be looked up in the final state.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Acknowledged,
    NotWritten,
    Unknown,
}

/// Checks each write against `present`, the token names in one member's final state.
pub fn check(
    written: &BTreeMap<String, WriteOutcome>,
    present: &BTreeSet<String>,
) -> Result<(), String> {
    for (name, outcome) in written {
        match (outcome, present.contains(name)) {
            (WriteOutcome::Acknowledged, false) => {
                return Err(format!("{name} was acknowledged and is lost"));
            }
            (WriteOutcome::NotWritten, true) => {
                return Err(format!(
                    "{name} was reported as not written, but is present"
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

#[test]
fn detects_lost_and_phantom_writes() {
    let written = |outcome| BTreeMap::from([("a".to_owned(), outcome)]);
    let present = BTreeSet::from(["a".to_owned()]);
    let nothing = BTreeSet::new();
    assert!(check(&written(WriteOutcome::Acknowledged), &nothing).is_err());
    assert!(check(&written(WriteOutcome::NotWritten), &present).is_err());
    assert_eq!(
        check(&written(WriteOutcome::Acknowledged), &present),
        Ok(())
    );
    assert_eq!(check(&written(WriteOutcome::NotWritten), &nothing), Ok(()));
    for present in [&present, &nothing] {
        assert_eq!(check(&written(WriteOutcome::Unknown), present), Ok(()));
    }
}
