//! Tests the transitions of a restart, and its stored form.

use aegis_updates_model::data::carry::{Exported, MemoryState};
use aegis_updates_model::data::{
    Action, Amount, Consent, CopyId, DataTask, Fence, Loss, Restore, Start,
};
use aegis_updates_model::plans::data_policy::DataPolicy;
use serde_json::{Value, json};

use super::*;

fn binaries() -> [Digest; 3] {
    ["old", "new", "other"].map(|name| Digest::of(name.as_bytes()))
}

/// Returns a restart with these fields, and otherwise only the required ones.
fn stored(fields: Value) -> Value {
    let [old, new, _] = binaries();
    let mut restart = json!({
        "origin": { "binary": old, "refused_login": false, "reading": null, "copy": null },
        "task": DataTask::recovery(new), "pending": null, "started": null, "start_fence": null,
        "restores": [], "unfinished": [], "is_unchecked": false, "missing": [], "suspect": [],
        "accepted": [], "saved": [], "findings": []
    });
    for (name, value) in fields.as_object().unwrap() {
        restart[name] = value.clone();
    }
    restart
}

pub(crate) fn load(fields: Value) -> Records {
    serde_json::from_value(json!({ "restart": stored(fields) })).unwrap()
}

fn state(records: &Records) -> String {
    let files = records.restart().unwrap().files();
    let text = files.map_or("Planned".to_owned(), |it| format!("{it:?}"));
    text.split([' ', '(']).next().unwrap().to_owned()
}

fn decide(records: &mut Records, start: Start) {
    let [old, new, _] = binaries();
    let (task, fence, save) = (DataTask::recovery(new), None, None);
    records.begin_attempt(&task, Origin::uncounted(old), true, [].into());
    records.record_decision(&task, Pending { start, fence, save });
}

fn return_to_origin() -> Start {
    Start {
        restores: vec![Restore::everything(&CopyId::numbered(1))],
        ..Start::default()
    }
}

#[test]
fn every_stored_state_loads_and_is_stored_unchanged() {
    let [old, new, _] = binaries();
    let all = json!([{ "copy": "c-1", "models": null, "expected": null }]);
    let pending = json!({ "start": Start::default(), "fence": "f", "save": "c-1" });
    let policy = DataPolicy::new(&["keys".to_owned()], true).unwrap();
    for (expected, fields) in [
        (
            "Planned",
            json!({ "pending": pending, "accepted": ["vault"] }),
        ),
        (
            "Unverified",
            json!({ "started": old, "restores": all, "unfinished": all, "is_back_on_own_files": true }),
        ),
        (
            "Unverified",
            json!({
                "started": new, "start_fence": "f", "start_policy": policy, "pending": pending,
                "missing": [{ "model": "keys", "amount": "Uncounted" }], "suspect": ["sql"],
                "saved": ["c-1"], "findings": ["RehearsalSkipped"], "unchecked_since_unix_ms": 5
            }),
        ),
        (
            "RestoringBackup",
            json!({ "started": old, "is_unchecked": true, "restores": all, "unfinished": all }),
        ),
        (
            "BackupRestored",
            json!({ "started": old, "is_unchecked": true, "restores": all }),
        ),
        (
            "BackupAbandoned",
            json!({ "started": old, "is_unchecked": true }),
        ),
    ] {
        let records = load(fields.clone());
        assert_eq!(state(&records), expected);
        assert_eq!(json!(records)["restart"], stored(fields));
    }
}

/// The simulation keeps its records in memory, so it would not notice a state that storing changes.
#[test]
fn every_state_within_six_transitions_survives_storing() {
    type Transition = fn(&mut Records) -> Result<(), WrongState>;
    let transitions: [Transition; 9] = [
        |it| {
            decide(it, Start::default());
            Ok(())
        },
        |it| {
            decide(it, return_to_origin());
            Ok(())
        },
        |it| {
            decide(it, Start::on_whole_copy(&CopyId::numbered(1)));
            Ok(())
        },
        |it| {
            it.record_start(
                Some((CopyId::numbered(2), None)),
                Some(Fence("f".to_owned())),
            )
        },
        Records::record_same_binary_start,
        |it| it.cancel_restores_from(&CopyId::numbered(1)),
        |it| it.end_restores(RestoresEnd::Completed).map(drop),
        |it| it.end_restores(RestoresEnd::Abandoned).map(drop),
        |it| it.record_unverified(binaries()[2], vec![Loss::new("keys", Amount::Uncounted)]),
    ];
    let (mut level, mut seen) = (vec![Records::default()], BTreeSet::new());
    for _ in 0..6 {
        for before in std::mem::take(&mut level) {
            for transition in transitions {
                let mut after = before.clone();
                let result = transition(&mut after);
                assert!(result.is_ok() || after == before, "{result:?}: {before:?}");
                let text = serde_json::to_string(&after).unwrap();
                assert_eq!(serde_json::from_str::<Records>(&text).unwrap(), after);
                level.extend(seen.insert(text).then_some(after));
            }
        }
    }
    assert!(seen.len() > 100, "{}", seen.len());
}

#[test]
fn transition_from_the_wrong_state_is_an_error() {
    let (mut records, copy) = (Records::default(), CopyId::numbered(1));
    assert_eq!(records.record_start(None, None), Err(WrongState::NoRestart));
    assert_eq!(records.record_unchecked(0), Err(WrongState::NoRestart));
    decide(&mut records, Start::default());
    assert_eq!(
        records.cancel_restores_from(&copy),
        Err(WrongState::NotStarted)
    );
    assert_eq!(records.forget_origin_copy(), Err(WrongState::NoOriginCopy));
    records.record_start(None, None).unwrap();
    assert_eq!(
        records.record_start(None, None),
        Err(WrongState::NoDecision)
    );
    assert_eq!(records.reserve_copy(&copy), Err(WrongState::NoDecision));
}

#[test]
fn origin_is_renewed_only_before_a_start() {
    let [old, new, _] = binaries();
    let counted_at = |fence: &str| Some((Reading::default(), Some(Fence(fence.to_owned()))));
    for (started, is_running, binary, reading) in [
        (Some(new), true, old, counted_at("then")),
        (Some(new), false, old, counted_at("then")),
        (None, false, new, counted_at("then")),
        (None, true, new, counted_at("now")),
    ] {
        let earlier = json!({ "binary": old, "reading": counted_at("then") });
        let mut records = load(json!({ "started": started, "origin": earlier }));
        let found = Origin {
            reading: counted_at("now").filter(|_| is_running),
            ..Origin::uncounted(new)
        };
        records.begin_attempt(&DataTask::recovery(new), found, is_running, [].into());
        let origin = records.restart().unwrap().origin();
        assert_eq!((origin.binary, &origin.reading), (binary, &reading));
    }
}

#[test]
fn withdrawn_rollback_gives_the_update_no_consent() {
    let [a, b, c] = binaries();
    let all = Restore::everything(&CopyId::numbered(1));
    let keys = Restore::of_models(&all.copy, ["keys".to_owned()].into(), None);
    // The origin is A, and the update has started B.
    for (case, is_rollback, target, running, restores, is_withdrawn) in [
        ("B still runs", true, a, b, vec![], true),
        ("B was retried", true, a, b, vec![all], true),
        ("a model was restored", true, a, b, vec![keys], false),
        ("the target runs", true, c, c, vec![], false),
        ("the origin runs", true, c, a, vec![], false),
        ("no rollback", false, c, b, vec![], false),
    ] {
        let mut task = DataTask::recovery(target);
        task.is_rollback = is_rollback;
        task.policy.accept_loss.insert("keys".to_owned());
        let records = load(json!({ "started": b, "task": task, "restores": restores }));
        let policy = records.restart().unwrap().policy_for(running);
        assert_eq!(policy.accepts("keys"), !is_withdrawn, "{case}");
    }
}

#[test]
fn start_waits_for_its_restores() {
    let [old, new, _] = binaries();
    let copy = CopyId::numbered(1);
    let backup = Start::on_whole_copy(&copy);
    let sourceless = Start {
        restores: Vec::new(),
        ..backup.clone()
    };
    for (start, states, origin, is_restoring) in [
        (Start::default(), ["Unverified"; 2], old, false),
        (return_to_origin(), ["Unverified"; 2], old, true),
        (sourceless, ["BackupAbandoned"; 2], new, false),
        (backup, ["RestoringBackup", "BackupAbandoned"], new, true),
    ] {
        let mut records = Records::default();
        decide(&mut records, start);
        assert_eq!(state(&records), "Planned");
        records.record_start(None, None).unwrap();
        assert_eq!(records.restart().unwrap().origin().binary, origin);
        assert_eq!(records.delays_start_of(old), is_restoring);
        assert_eq!(records.needs(&copy), is_restoring);
        let started = state(&records);
        records.end_restores(RestoresEnd::Abandoned).unwrap();
        records.record_same_binary_start().unwrap();
        assert_eq!([started, state(&records)], states);
    }
}

#[test]
fn refusal_names_the_models_that_would_be_emptied() {
    let emptied = |model: &str, amount: Amount, secrets: u64| {
        let mut records = Records::default();
        if secrets > 0 {
            let mut exported = Exported::default();
            exported.export.secrets = secrets;
            let memory = MemoryState::without_files(None);
            records.carry.record_export(&exported, memory, None);
        }
        records.refused_rollback = Some(Objection::WouldLose {
            action: Action::Rollback,
            losses: vec![Loss::new(model, amount)],
            consent: Consent {
                models: [model.to_owned()].into(),
                is_automatic: false,
            },
            login: None,
            is_only_in_memory: true,
        });
        records.status().rollback_empties.contains(model)
    };
    let of_three = |missing| Amount::Records {
        missing,
        total: 3,
        items: Vec::new(),
        is_unsaved: false,
    };
    assert!(emptied("vault", Amount::Uncounted, 0));
    assert!(!emptied("vault", Amount::Uncounted, 2));
    assert!(!emptied("graph", Amount::Uncounted, 0));
    assert!(emptied("keys", of_three(3), 0));
    assert!(!emptied("keys", of_three(2), 0));
}
