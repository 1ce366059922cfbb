//! Checks the host's notes against the parsers that read them from the cluster state.

use aegis_updates_model::data::carry::Export;
use aegis_updates_model::data::reasons::Finding;
use aegis_updates_model::data::routine::{FORGETS, LOGINS, Routine};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::released_text::outlook;
use aegis_updates_model::statements::{Baseline, judge};

use super::RebootNote;
use crate::data::evidence::replication::Note;

#[test]
fn only_routine_findings_are_recognized() {
    let export = Export {
        secrets: 4,
        has_settings: true,
    };
    let forgotten = Finding::Forgotten(vec![LOGINS.to_owned()]).to_string();
    assert_eq!(forgotten.strip_prefix(FORGETS), Some(LOGINS));
    for (note, expected) in [
        (
            Finding::Carried(export).to_string(),
            Some(Routine::Carried { secrets: 4 }),
        ),
        (
            Note::Replayed(3).to_string(),
            Some(Routine::Replayed { writes: 3 }),
        ),
        (
            Note::ClientsHeld { seconds: 2 }.to_string(),
            Some(Routine::Held { seconds: 2 }),
        ),
        (
            Finding::WillCarry(export).to_string(),
            Some(Routine::Detail),
        ),
        (
            Finding::RollbackRestart { took_ms: 1 }.to_string(),
            Some(Routine::Detail),
        ),
        (Finding::RollbackWouldLose(Vec::new()).to_string(), None),
        (Finding::RehearsalSkipped.to_string(), None),
        (Note::ClientsRefused.to_string(), None),
        (judge(Baseline::default(), None).to_string(), None),
        (forgotten, None),
    ] {
        assert_eq!(Routine::of(&note), expected, "{note}");
    }
}

/// Older clients, and clusters below version 5, depend on today's wording too.
#[test]
fn reboot_notes_have_the_same_outlook_as_text() {
    let exported = || RebootNote::Exported(Export::default());
    for (notes, expected) in [
        (vec![], None),
        (vec![exported()], Some(Outlook::RebootKeepsData)),
        (
            vec![exported(), RebootNote::ReplicatedWrites],
            Some(Outlook::RebootMayLoseData),
        ),
    ] {
        let texts: Vec<String> = notes.iter().map(ToString::to_string).collect();
        assert_eq!(outlook(None, &texts), expected);
        assert_eq!(notes.iter().map(RebootNote::outlook).max(), expected);
    }
}
