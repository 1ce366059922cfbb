//! Checks for hard forks: the old and new releases never serve or run at the same time, and every
//! session is either handed over or explicitly aborted.

use std::collections::BTreeMap;

use aegis_updates_testbed::record::Record;

use super::clients::Note;

/// Counts of what happened to the sessions that the old release served.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Fates {
    /// Sessions whose last write the new release returned under the same ID.
    pub delegated: usize,
    /// Sessions that received `session_aborted` and were never served again.
    pub aborted: usize,
}

/// Returns the microseconds between the old release's last response and the first request that the
/// new one served. Fails if the two overlap.
pub fn gap_us(notes: &[Note], old: &str, new: &str) -> Result<u64, String> {
    let by = |version| {
        let notes = notes.iter();
        notes.filter(move |note| note.version.as_deref() == Some(version))
    };
    let last = by(old).max_by_key(|note| note.answered_us);
    let first = by(new).min_by_key(|note| note.asked_us);
    let (last, first) = last.zip(first).ok_or("one of them served nobody")?;
    let gap = first.asked_us.checked_sub(last.answered_us);
    gap.ok_or_else(|| format!("both served at once: {last:?} after {first:?}"))
}

/// Classifies each session of the `old` release. Fails if one was neither delegated nor aborted.
pub fn fates(notes: &[Note], old: &str) -> Result<Fates, String> {
    let mut sessions: BTreeMap<&str, Vec<&Note>> = BTreeMap::new();
    for note in notes {
        sessions.entry(&note.session).or_default().push(note);
    }
    let mut fates = Fates::default();
    for notes in sessions.values() {
        let by_old = |note: &&Note| note.version.as_deref() == Some(old);
        let Some(last) = notes.iter().rposition(by_old) else {
            continue;
        };
        let mut after = notes[last + 1..].iter();
        match after.find(|note| note.code.as_deref() != Some("session_moves")) {
            Some(next) if next.read && next.work == notes[last].work => fates.delegated += 1,
            Some(next) if next.code.as_deref() == Some("session_aborted") && after.len() == 0 => {
                fates.aborted += 1;
            }
            next => return Err(format!("after {:?} came {next:?}", notes[last])),
        }
    }
    Ok(fates)
}

/// Describes two processes of different releases that ran at the same time, if there are any.
/// Allows for the observer noticing an exit one scan late.
pub fn ran_at_once(seen: &Record) -> Option<String> {
    let all = || {
        seen.processes
            .iter()
            .filter(|process| process.digest.is_some())
    };
    let pairs = all().flat_map(|earlier| all().map(move |later| (earlier, later)));
    let mut mixed = pairs.filter(|(earlier, later)| earlier.digest != later.digest);
    let met = mixed.find(|(earlier, later)| {
        let ended_ms = earlier.ended_at_ms.unwrap_or(u64::MAX);
        (earlier.started_at_ms..ended_ms.saturating_sub(seen.scan_gap_ms_max))
            .contains(&later.started_at_ms)
    });
    met.map(|pair| format!("{pair:?}"))
}

#[test]
fn an_overlap_a_lost_write_and_an_untyped_end_are_found() {
    let served = |at_us, version: &str, work| Note {
        asked_us: at_us,
        answered_us: at_us + 1,
        read: version == "new",
        version: Some(version.to_owned()),
        work: Some(work),
        ..Note::default()
    };
    let refused = |code: &str| Note {
        code: Some(code.to_owned()),
        ..Note::default()
    };
    let old = served(10, "old", 7);
    let gap = |at_us| gap_us(&[old.clone(), served(at_us, "new", 7)], "old", "new");
    assert_eq!(gap(20), Ok(9));
    assert!(gap(5).is_err());
    let fate = |next| fates(&[old.clone(), next], "old");
    assert_eq!(fate(served(20, "new", 7)).unwrap().delegated, 1);
    assert_eq!(fate(refused("session_aborted")).unwrap().aborted, 1);
    assert!(fate(served(20, "new", 6)).is_err());
    assert!(fate(refused("unknown_session")).is_err());
}
