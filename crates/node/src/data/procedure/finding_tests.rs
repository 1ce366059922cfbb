//! Tests how the host's notes for an operator are classified, so that the CLI can summarize a plan without
//! parsing their text.
//!
//! A note about a restart becomes a `NodeFinding`, whose `FindingKind` determines how prominently it is shown.
//! A note about a drain for a reboot is a `RebootNote`, whose `Outlook` states whether that
//! reboot keeps the data.

use aegis_updates_model::data::carry::Export;
use aegis_updates_model::data::reasons::Finding;
use aegis_updates_model::plans::findings::{FindingKind, LOGINS, NodeFinding};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::review::Risk;
use aegis_updates_model::statements::{Baseline, judge};

use super::RebootNote;
use crate::data::evidence::replication::Note;

#[test]
fn each_finding_has_its_kind() {
    use FindingKind::*;
    let export = Export {
        secrets: 4,
        has_settings: true,
    };
    let data = vec!["streams".to_owned(), LOGINS.to_owned()];
    let forgotten = NodeFinding::from(&Finding::Forgotten(data.clone()));
    assert_eq!(forgotten, NodeFinding::forgets(data.clone()));
    let risk = Risk::ClientsRefused;
    let of = |finding: Finding| NodeFinding::from(&finding);
    let converts = Finding::RollbackConverts {
        model: "documents".to_owned(),
    };
    for (finding, expected) in [
        (NodeFinding::checked(), Checked),
        (NodeFinding::strands_writes(), StrandsWrites),
        (forgotten, Forgets { data }),
        (of(Finding::Carried(export)), Carried { secrets: 4 }),
        ((&Note::Replayed(3)).into(), Replayed { writes: 3 }),
        (
            (&Note::ClientsHeld { seconds: 2 }).into(),
            Held { seconds: 2 },
        ),
        (of(Finding::WillCarry(export)), Detail),
        (of(Finding::RollbackRestart { took_ms: 1 }), Detail),
        (of(Finding::ReportsVersion("1.0.0".to_owned())), Detail),
        (of(converts), Detail),
        (of(Finding::RollbackWouldLose(Vec::new())), Notice),
        (of(Finding::RehearsalSkipped), Notice),
        ((&Note::ClientsRefused).into(), NeedsReview { risk }),
        (judge(Baseline::default(), None).into(), Notice),
    ] {
        assert_eq!(finding.kind, expected, "{finding:?}");
    }
}

#[test]
fn worst_reboot_note_decides_the_outlook() {
    let exported = || RebootNote::Exported(Export::default());
    // A possible loss sorts after `RebootKeepsData`, so the maximum is the worst outlook.
    for (notes, expected) in [
        (vec![], None),
        (vec![exported()], Some(Outlook::RebootKeepsData)),
        (
            vec![exported(), RebootNote::ReplicatedWrites],
            Some(Outlook::RebootMayLoseData),
        ),
    ] {
        assert_eq!(notes.iter().map(RebootNote::outlook).max(), expected);
    }
}

#[test]
fn neighbor_without_a_known_data_directory_may_lose_data() {
    // A neighbor is another node on the same host. `None` means that its storage is unknown.
    let note = |is_in_memory| RebootNote::of_neighbor("n2".to_owned(), is_in_memory);
    assert_eq!(note(Some(false)), None);
    for is_in_memory in [Some(true), None] {
        let note = note(is_in_memory).unwrap();
        assert_eq!(note.outlook(), Outlook::RebootMayLoseData);
        assert!(note.to_string().contains("n2"), "{note}");
    }
}
