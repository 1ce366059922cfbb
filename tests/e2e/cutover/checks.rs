//! Checks for hard forks, in which all databases stop before any starts the new release. The old
//! and new releases must never serve or run at the same time. Every session must be either
//! delegated or explicitly aborted.

use std::collections::BTreeMap;

use aegis_updates_testbed::observations::Observations;

use super::clients::ResponseRecord;

/// Counts of what happened to the sessions that the old release served.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SessionOutcomes {
    /// Sessions whose last write the new release returned under the same ID.
    pub delegated: usize,
    /// Sessions that received `session_aborted` and were never served again.
    pub aborted: usize,
}

/// Returns the microseconds between the old release's last response and the first request that the
/// new one served. Fails if the two overlap.
pub fn gap_us(responses: &[ResponseRecord], old: &str, new: &str) -> Result<u64, String> {
    let served_by = |version| {
        let responses = responses.iter();
        responses.filter(move |entry| entry.version.as_deref() == Some(version))
    };
    let last = served_by(old).max_by_key(|entry| entry.received_us);
    let first = served_by(new).min_by_key(|entry| entry.sent_us);
    let (last, first) = last.zip(first).ok_or("a release served no request")?;
    let gap = first.sent_us.checked_sub(last.received_us);
    gap.ok_or_else(|| format!("both releases served at once: {last:?} after {first:?}"))
}

/// Classifies each session of the `old` release. Fails if one was neither delegated nor aborted.
pub fn session_outcomes(
    responses: &[ResponseRecord],
    old: &str,
) -> Result<SessionOutcomes, String> {
    let mut sessions: BTreeMap<&str, Vec<&ResponseRecord>> = BTreeMap::new();
    for entry in responses {
        sessions.entry(&entry.session).or_default().push(entry);
    }
    let mut outcomes = SessionOutcomes::default();
    for responses in sessions.values() {
        let is_from_old = |entry: &&ResponseRecord| entry.version.as_deref() == Some(old);
        let Some(last) = responses.iter().rposition(is_from_old) else {
            continue;
        };
        let mut later_responses = responses[last + 1..].iter();
        // `session_moves` is a temporary rejection while the session is being handed over.
        match later_responses.find(|entry| entry.code.as_deref() != Some("session_moves")) {
            // Delegated: the next read returns the last value that the old release stored.
            Some(next) if next.is_read && next.value == responses[last].value => {
                outcomes.delegated += 1
            }
            // Aborted: the next response reports that, and it is the session's last.
            Some(next)
                if next.code.as_deref() == Some("session_aborted")
                    && later_responses.len() == 0 =>
            {
                outcomes.aborted += 1;
            }
            next => {
                return Err(format!(
                    "the session was neither delegated nor aborted: {:?} was followed by {next:?}",
                    responses[last]
                ));
            }
        }
    }
    Ok(outcomes)
}

/// Describes two processes of different releases that ran at the same time, if there are any.
/// Allows for the observer noticing an exit one scan late.
pub fn find_overlap(observations: &Observations) -> Option<String> {
    let hashed_processes = || {
        observations
            .processes
            .iter()
            .filter(|process| process.digest.is_some())
    };
    // Find a process that started during the lifetime of one with a different binary.
    let pairs = hashed_processes()
        .flat_map(|earlier| hashed_processes().map(move |later| (earlier, later)));
    let mut mixed = pairs.filter(|(earlier, later)| earlier.digest != later.digest);
    let overlap = mixed.find(|(earlier, later)| {
        let ended_ms = earlier.ended_at_ms.unwrap_or(u64::MAX);
        (earlier.started_at_ms..ended_ms.saturating_sub(observations.scan_gap_ms_max))
            .contains(&later.started_at_ms)
    });
    overlap.map(|pair| format!("{pair:?}"))
}

#[test]
fn detects_overlap_lost_write_and_unknown_session() {
    let served = |at_us, version: &str, work| ResponseRecord {
        sent_us: at_us,
        received_us: at_us + 1,
        is_read: version == "new",
        version: Some(version.to_owned()),
        value: Some(work),
        ..ResponseRecord::default()
    };
    let refused = |code: &str| ResponseRecord {
        code: Some(code.to_owned()),
        ..ResponseRecord::default()
    };
    let old = served(10, "old", 7);
    let gap = |at_us| gap_us(&[old.clone(), served(at_us, "new", 7)], "old", "new");
    assert_eq!(gap(20), Ok(9));
    assert!(gap(5).is_err());
    let outcome = |next| session_outcomes(&[old.clone(), next], "old");
    assert_eq!(outcome(served(20, "new", 7)).unwrap().delegated, 1);
    assert_eq!(outcome(refused("session_aborted")).unwrap().aborted, 1);
    assert!(outcome(served(20, "new", 6)).is_err());
    assert!(outcome(refused("unknown_session")).is_err());
}
