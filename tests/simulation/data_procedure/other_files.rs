//! Cases with files that no model explains: an unknown model and a redo log (R13).

use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_testbed::simulation::data::other_files::{
    LOG, WIDGET_MODEL, WIDGETS, Widgets, rows_of,
};

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Rehearsal,
    AfterDrain,
    AfterStop,
    AfterStart,
}

/// Runs `test` on a host that has been updated to "new", which introduces both files. The test gets
/// the rollback of that update. The release "next" treats the widgets as `next`.
fn after_update(next: Widgets, test: impl FnOnce(&mut ModelHost<'_>, DataTask)) {
    let conduct = |widgets| Conduct {
        widgets,
        has_log: true,
        ..Conduct::default()
    };
    let mut config = with_release(conduct(Widgets::Kept));
    config.conduct.insert(Digest::of(b"next"), conduct(next));
    with_host(config, |host| {
        let rollback = requested_rollback(running(host));
        attempt(host, &update_to("new")).unwrap();
        test(host, rollback);
        assert_eq!(host.host.data.promises.violations, []);
    });
}

fn attempt(host: &mut ModelHost<'_>, task: &DataTask) -> Result<(), (Stage, Objection)> {
    attempt_with(host, task, |host| host.shut_down())
}

/// Runs every step of a task. `exit` is what the process does before it exits. After a refusal at
/// the stop, the process is back, and has not touched the files.
fn attempt_with(
    host: &mut ModelHost<'_>,
    task: &DataTask,
    exit: fn(&mut ModelHost<'_>),
) -> Result<(), (Stage, Objection)> {
    host.rehearse(task).map_err(|it| (Stage::Rehearsal, it))?;
    host.protect(task).map_err(|it| (Stage::AfterDrain, it))?;
    exit(host);
    let process = host.host.model.running.take().unwrap();
    let prepared = complete(procedure::before_start(
        host,
        task.target,
        procedure::Purpose::Other,
    ));
    let process = host.host.model.running.insert(process);
    prepared.map_err(|it| (Stage::AfterStop, it))?;
    process.digest = task.target;
    let conduct = host.config.conduct_of(task.target);
    host.host.data.start(task.target, conduct);
    host.verify().map_err(|it| (Stage::AfterStart, it))?;
    host.host.data.fence = None;
    host.host.data.check_serving(task.target, conduct);
    Ok(())
}

/// The process dies without saving.
fn die(_: &mut ModelHost<'_>) {}

#[track_caller]
fn assert_refused(result: Result<(), (Stage, Objection)>, expected: Stage, name: &str) {
    let (stage, objection) = result.unwrap_err();
    assert_eq!(stage, expected, "{objection}");
    assert!(objection.to_string().contains(name), "{objection}");
}

fn with_consent(mut task: DataTask) -> DataTask {
    task.policy.accept_loss.insert(OTHER_FILES.to_owned());
    task
}

fn add_widget(host: &mut ModelHost<'_>, is_saved: bool) {
    host.host.data.unsaved_widgets.insert(7, 7);
    if is_saved {
        attempt(host, &update_to("new")).unwrap();
    }
}

#[test]
fn release_that_empties_an_unknown_model_is_refused() {
    for (next, is_saved, stage) in [
        (Widgets::EmptiedAtStop, true, Stage::Rehearsal),
        (Widgets::DeletedAtStart, true, Stage::Rehearsal),
        (Widgets::EmptiedAtStop, false, Stage::AfterStart),
        (Widgets::DeletedAtStart, false, Stage::AfterStart),
        (Widgets::EmptiedLive, true, Stage::AfterStart),
    ] {
        after_update(next, |host, _| {
            add_widget(host, is_saved);
            let recovery = DataTask::recovery(running(host));
            assert_refused(attempt(host, &update_to("next")), stage, WIDGETS);
            attempt(host, &recovery).unwrap();
            assert_eq!(rows_of(&host.host.data.files, WIDGETS).len(), 1);
        });
    }
}

#[test]
fn emptied_model_is_noticed_after_a_withdrawn_rollback() {
    for next in [Widgets::EmptiedLive, Widgets::Kept] {
        after_update(next, |host, _| {
            add_widget(host, true);
            let recovery = DataTask::recovery(running(host));
            restart(host, &update_to("next"));
            host.protect(&recovery).unwrap();
            let is_missing = matches!(host.verify(), Err(Objection::Missing(_)));
            assert_eq!(is_missing, next != Widgets::Kept);
        });
    }
}

#[test]
fn model_that_is_emptied_without_a_fence_is_noticed() {
    for is_verified in [true, false] {
        after_update(Widgets::EmptiedLive, |host, _| {
            add_widget(host, true);
            let rollback = requested_rollback(running(host));
            restart(host, &update_to("next"));
            host.host.data.fence = None;
            if is_verified {
                assert!(matches!(host.verify(), Err(Objection::Missing(_))));
            }
            assert_refused(attempt(host, &rollback), Stage::Rehearsal, OTHER_FILES);
            attempt(host, &with_consent(rollback)).unwrap();
            assert_eq!(rows_of(&host.host.data.files, WIDGETS).len(), 1);
        });
    }
}

#[test]
fn rollback_that_would_hide_an_unknown_model_needs_consent() {
    for (is_saved, stage) in [(true, Stage::Rehearsal), (false, Stage::AfterStop)] {
        after_update(Widgets::Kept, |host, rollback| {
            add_widget(host, is_saved);
            assert_refused(attempt(host, &rollback), stage, WIDGETS);
            attempt(host, &with_consent(rollback)).unwrap();
            attempt(host, &update_to("new")).unwrap();
            assert_eq!(rows_of(&host.host.data.files, WIDGETS).len(), 1);
        });
    }
}

#[test]
fn files_that_are_empty_after_a_clean_stop_need_no_consent() {
    for is_automatic in [false, true] {
        after_update(Widgets::Kept, |host, mut rollback| {
            rollback.policy.recovery = is_automatic;
            put(host, "keys", 9);
            assert_eq!(rows_of(&host.host.data.files, LOG).len(), 1);
            attempt(host, &rollback).unwrap();
            assert!(host.host.data.memory["keys"].contains_key(&9));
        });
    }
}

#[test]
fn files_that_both_binaries_read_need_no_consent() {
    after_update(Widgets::Kept, |host, _| {
        let rollback = requested_rollback(running(host));
        add_widget(host, true);
        put(host, "keys", 8);
        attempt(host, &update_to("next")).unwrap();
        host.host.data.unsaved_widgets.insert(9, 9);
        attempt(host, &rollback).unwrap();
        attempt(host, &update_to("next")).unwrap();
        put(host, "keys", 9);
        attempt_with(host, &rollback, die).unwrap();
    });
}

#[test]
fn rollback_discards_a_log_only_with_consent_and_no_later_roll_replays_it() {
    after_update(Widgets::Kept, |host, rollback| {
        put(host, "keys", 9);
        assert_refused(attempt_with(host, &rollback, die), Stage::AfterStop, LOG);
        attempt_with(host, &with_consent(rollback), die).unwrap();
        host.write("keys", Write::Put { key: 9, value: 1 }, false);
        attempt(host, &update_to("new")).unwrap();
        assert_eq!(host.host.data.memory["keys"][&9], 1);
    });
}

#[test]
fn restore_does_not_pair_old_files_with_a_newer_log() {
    after_update(Widgets::Kept, |host, _| {
        let mut restore = update_to("new");
        restore.policy.restore_copy = Some(CopyId::numbered(1));
        restore.policy.accept_loss.insert("keys".to_owned());
        put(host, "keys", 9);
        assert_refused(
            attempt_with(host, &restore, die),
            Stage::AfterStop,
            OTHER_FILES,
        );
        attempt_with(host, &with_consent(restore), die).unwrap();
        assert!(!host.host.data.memory["keys"].contains_key(&9));
    });
}

#[test]
fn missing_route_needs_consent_only_if_its_model_has_records() {
    for (is_saved, consent) in [
        (None, None),
        (Some(false), Some(WIDGET_MODEL)),
        (Some(true), Some(OTHER_FILES)),
    ] {
        let mut config = with_release(Conduct {
            widgets: Widgets::Kept,
            ..Conduct::default()
        });
        config.counts_widgets = true;
        with_host(config, |host| {
            let mut rollback = requested_rollback(running(host));
            attempt(host, &update_to("new")).unwrap();
            if let Some(is_saved) = is_saved {
                add_widget(host, is_saved);
                for task in [&update_to("good"), &rollback] {
                    assert_refused(attempt(host, task), Stage::Rehearsal, "widgets: 1 of 1");
                }
            }
            rollback
                .policy
                .accept_loss
                .extend(consent.map(str::to_owned));
            attempt(host, &rollback).unwrap();
            assert_eq!(
                rows_of(&host.host.data.files, WIDGETS).is_empty(),
                is_saved.is_none()
            );
            assert_eq!(host.host.data.promises.violations, []);
        });
    }
}
