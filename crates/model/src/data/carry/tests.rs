//! Tests the transitions of the carry, and its stored form.

use std::collections::BTreeSet;

use serde_json::json;

use super::*;
use crate::data::error::WrongState;
use crate::data::reading::Amount;
use crate::data::status::{LossCause, LostData};

fn memory(start_ms: u64, written_unix_ms: Option<u64>) -> MemoryState {
    let run = Run {
        id: (400, start_ms),
        started_unix_ms: start_ms,
        boot: None,
    };
    MemoryState {
        run: Some(run),
        written_unix_ms,
        emptied_unix_ms: None,
    }
}

fn exported(secrets: u64) -> Exported {
    let mut exported = Exported::default();
    exported.export.secrets = secrets;
    exported
}

#[test]
fn export_at_a_stop_is_in_doubt_only_with_a_sign_of_a_later_change() {
    use Activity::{Busy, Quiet};
    // The next process starts at 20.
    for (activity, at_export, afterwards, is_in_doubt) in [
        (Quiet, Some(10), Some(10), false),
        (Busy, Some(10), Some(10), false),
        (Quiet, Some(10), Some(11), true),
        (Quiet, Some(10), None, true),
        (Quiet, Some(10), Some(25), false),
        (Busy, Some(10), Some(25), true),
        (Quiet, None, None, false),
        (Busy, None, None, true),
        (Quiet, None, Some(11), true),
    ] {
        let mut carry = Carry::default();
        carry
            .record_stop_export(&exported(1), memory(1, at_export), activity)
            .unwrap();
        carry.note_exit(memory(20, afterwards), None);
        assert!(carry.is_import_due());
        assert_eq!(
            carry.is_in_doubt(),
            is_in_doubt,
            "{activity:?} {at_export:?} {afterwards:?}"
        );
    }
}

/// Ends the inquiry after a restart of the daemon, and returns what it reports.
fn settle(carry: &Carry) -> Vec<LostData> {
    let reload = |carry: &Carry| serde_json::from_value::<Carry>(json!(carry)).unwrap();
    let mut carry = reload(carry);
    carry.settle_as_lost(["vault".to_owned()].into()).unwrap();
    let losses = reload(&carry).losses();
    carry.clear_losses();
    assert_eq!(carry.losses(), []);
    losses
}

#[test]
fn loss_after_a_complete_export_is_only_possible() {
    let mut partial = exported(1);
    let files = vec!["transit.dat".to_owned()];
    partial.left.push(Loss::new("vault", Amount::Files(files)));
    for (exported, cause) in [
        (exported(1), LossCause::OutdatedExport),
        (exported(0), LossCause::Restart),
        (partial, LossCause::Restart),
    ] {
        let mut carry = Carry::default();
        carry
            .record_stop_export(&exported, memory(1, Some(10)), Activity::Busy)
            .unwrap();
        carry.note_exit(memory(20, Some(25)), None);
        assert_eq!(settle(&carry), [LostData::new("vault", None, cause)]);
    }
}

#[test]
fn export_of_a_later_process_does_not_soften_an_earlier_loss() {
    let mut carry = Carry::default();
    carry.follow(memory(1, Some(10)), None);
    carry.note_exit(memory(20, Some(10)), None);
    carry.record_export(&exported(1), memory(20, Some(25)), None);
    carry.note_exit(memory(40, Some(30)), None);
    let lost = LostData::new("vault", None, LossCause::Restart);
    assert_eq!(settle(&carry), [lost]);
}

#[test]
fn secrets_written_while_an_import_waits_are_in_doubt() {
    // The second process starts at 20, and the third at 40.
    for (at_first_attempt, at_exit, is_in_doubt) in [
        (Some(10), Some(10), false),
        (Some(10), Some(30), true),
        (Some(25), Some(25), true),
    ] {
        let mut carry = Carry::default();
        carry.record_export(&exported(1), memory(1, Some(10)), None);
        carry.note_exit(memory(20, Some(10)), None);
        carry.postpone_import(memory(20, at_first_attempt));
        carry.postpone_import(memory(20, at_exit));
        carry.note_exit(memory(40, at_exit), None);
        assert!(carry.is_import_due());
        assert_eq!(
            carry.is_in_doubt(),
            is_in_doubt,
            "{at_first_attempt:?} {at_exit:?}"
        );
    }
}

#[test]
fn interrupted_import_is_in_doubt_only_after_a_write_of_a_client() {
    // The second process starts at 20. It waits, its import writes at 30, and it may wait again.
    for (at_import, waits_again, at_exit, is_in_doubt) in [
        (10, false, 30, false),
        (10, true, 30, false),
        (10, true, 35, true),
        (25, false, 30, true),
        (25, true, 30, true),
    ] {
        let mut carry = Carry::default();
        carry.record_export(&exported(1), memory(1, Some(10)), None);
        carry.note_exit(memory(20, Some(10)), None);
        carry.postpone_import(memory(20, Some(10)));
        // The daemon may restart at any time.
        carry = serde_json::from_value(json!(carry)).unwrap();
        carry.begin_import(memory(20, Some(at_import)));
        carry = serde_json::from_value(json!(carry)).unwrap();
        if waits_again {
            carry.postpone_import(memory(20, Some(30)));
        }
        carry.note_exit(memory(40, Some(at_exit)), None);
        assert!(carry.is_import_due());
        assert_eq!(
            carry.is_in_doubt(),
            is_in_doubt,
            "{at_import} {waits_again} {at_exit}"
        );
    }
}

#[test]
fn secrets_that_the_host_saw_are_in_doubt_unless_their_holder_deleted_them() {
    // The host saw the vault at 10, and the next process starts at 20.
    for (written, emptied, is_in_doubt) in [
        (Some(10), None, true),
        (Some(25), None, true),
        (None, None, true),
        (None, Some(5), true),
        (None, Some(25), true),
        (None, Some(15), false),
    ] {
        let mut carry = Carry::default();
        carry.follow(memory(1, Some(10)), None);
        let afterwards = MemoryState {
            emptied_unix_ms: emptied,
            ..memory(20, written)
        };
        carry.note_exit(afterwards, None);
        assert_eq!(carry.is_in_doubt(), is_in_doubt, "{written:?} {emptied:?}");
    }
}

#[test]
fn earlier_export_is_in_doubt_after_a_write_of_the_next_process() {
    let mut carry = Carry::default();
    carry
        .record_stop_export(&exported(1), memory(1, Some(10)), Activity::Quiet)
        .unwrap();
    carry.record_export(&exported(1), memory(1, Some(10)), None);
    carry.note_exit(memory(20, Some(25)), None);
    assert!(carry.is_in_doubt());
}

#[test]
fn unplanned_exit_loses_the_volatile_models_that_were_not_exported() {
    let set = |names: &str| BTreeSet::from_iter(names.split_whitespace().map(str::to_owned));
    for (volatile, secrets, start_ms, lost) in [
        ("", 0, 2, ""),
        ("keys", 0, 1, ""),
        ("keys vault", 0, 2, "keys vault"),
        ("keys vault", 1, 2, "keys"),
    ] {
        let mut carry = Carry::default();
        carry.follow(memory(1, None), None);
        carry.record_volatile(set(volatile)).unwrap();
        carry.record_export(&exported(secrets), memory(1, None), None);
        carry.note_unplanned_exit(memory(start_ms, None), None, &set("vault"));
        let models = carry.losses().into_iter().map(|it| it.model);
        assert_eq!(BTreeSet::from_iter(models), set(lost));
    }
}

#[test]
fn same_process_id_after_a_reboot_needs_the_import() {
    let memory = |boot: Option<&str>| MemoryState {
        run: Some(Run {
            id: (400, 250),
            started_unix_ms: 0,
            boot: boot.map(|it| Digest::of(it.as_bytes())),
        }),
        written_unix_ms: Some(1),
        emptied_unix_ms: None,
    };
    for (boot, is_due) in [(Some("last"), true), (Some("this"), false), (None, false)] {
        let mut carry = Carry::default();
        carry.record_export(&exported(1), memory(boot), None);
        carry.note_exit(memory(Some("this")), None);
        assert_eq!(carry.is_import_due(), is_due);
    }
}

/// Returns each combination of the stored fields.
fn stored_records() -> impl Iterator<Item = serde_json::Value> {
    (0..64_u32).map(|bits| {
        let has = |bit: u32| bits & (1 << bit) != 0;
        let holder = json!({
            "run": { "id": [400, 1], "started_unix_ms": 1 }, "written_unix_ms": 2, "fence": null
        });
        let mut record = json!({
            "holder": has(0).then_some(holder),
            "is_import_due": has(1),
            "may_have_lost": has(2),
            "is_export_partial": has(3),
            "export": { "secrets": 3, "has_settings": true },
            "lost": ["vault"],
        });
        for (bit, field) in [(4, "is_from_stop"), (5, "keeps_secrets")] {
            if has(bit) {
                record[field] = json!(true);
            }
        }
        record
    })
}

#[test]
fn every_stored_record_loads_and_is_stored_unchanged() {
    for record in stored_records() {
        let carry: Carry = serde_json::from_value(record.clone()).unwrap();
        assert_eq!(json!(carry), record);
    }
}

#[test]
fn transition_from_the_wrong_state_fails_and_changes_nothing() {
    type Transition = fn(&mut Carry) -> Result<(), WrongState>;
    type Applies = fn(&Carry) -> bool;
    let transitions: [(Transition, Applies); 6] = [
        (
            |it| it.record_volatile([].into()),
            |it| it.holder().is_some(),
        ),
        (Carry::settle_as_kept, Carry::is_in_doubt),
        (
            |it| it.settle_as_lost(["keys".to_owned()].into()),
            Carry::is_in_doubt,
        ),
        (
            |it| it.complete_import(Imported::default(), memory(5, None), None),
            |it| it.is_import_due() && !it.is_in_doubt(),
        ),
        (
            |it| it.resume(memory(5, None), None),
            |it| !it.is_import_due() && !it.is_in_doubt(),
        ),
        (Carry::drop_export, |it| !it.is_import_due()),
    ];
    for record in stored_records() {
        let before: Carry = serde_json::from_value(record).unwrap();
        for (transition, applies) in transitions {
            let mut after = before.clone();
            let result = transition(&mut after);
            assert_eq!(result.is_ok(), applies(&before), "{before:?}");
            assert!(result.is_ok() || after == before, "{before:?}");
        }
    }
}
