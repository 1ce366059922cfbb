//! Cases in which counts or files look wrong although the release is good (R10 to R13).

use aegis_updates_node::data::procedure::Purpose;
use aegis_updates_testbed::simulation::data::database::{OPAQUE_FILE, SERIES, STRAY_FILE};
use aegis_updates_testbed::simulation::data::quirks::{Quirk, Unsaved};

use super::*;

fn with_points(conduct: Conduct) -> DataConfig {
    DataConfig {
        quirks: vec![Quirk::ExpiringRecords],
        ..with_release(conduct)
    }
}

fn with_new_format() -> DataConfig {
    with_release(Conduct {
        format: 1,
        ..Conduct::default()
    })
}

#[test]
fn rehearsal_waits_only_after_a_shortfall_and_refuses_only_a_lasting_one() {
    for (unsaved, refusal) in [
        (None, None),
        (Some(Unsaved::UntilNextSave), None),
        (Some(Unsaved::Row), Some("sql: 1 of 5")),
        (Some(Unsaved::Table), Some("sql: 1 of 5 (renamed)")),
    ] {
        with_host(DataConfig::default(), |host| {
            host.host.data.unsaved = unsaved;
            let mut task = update_to("good");
            let result = host.rehearse(&task);
            assert_eq!(host.host.data.step.has_waited, unsaved.is_some());
            assert_eq!(result.is_err(), refusal.is_some(), "{result:?}");
            if let Some((objection, named)) = result.err().zip(refusal) {
                let text = objection.to_string();
                assert!(
                    text.contains(named) && text.ends_with("--accept-loss sql"),
                    "{text}"
                );
                task.policy.accept_loss.insert("sql".to_owned());
            }
            assert!(!run(host, &task).iter().any(Finding::is_lost));
        });
    }
}

#[test]
fn unsaved_record_does_not_hide_what_the_release_drops() {
    let conduct = Conduct {
        harm: Some((Harm::DropsRecords, "sql")),
        shows_in_trials: true,
        ..Conduct::default()
    };
    with_host(with_release(conduct), |host| {
        host.host.data.unsaved = Some(Unsaved::Table);
        let result = host.rehearse(&update_to("new"));
        assert!(
            matches!(&result, Err(Objection::WouldLose { losses, .. }) if losses.len() == 2),
            "{result:?}"
        );
    });
}

#[test]
fn rollback_onto_unchanged_files_names_unsaved_records() {
    with_host(DataConfig::default(), |host| {
        let rollback = requested_rollback(running(host));
        run(host, &update_to("good"));
        host.host.data.unsaved = Some(Unsaved::Table);
        assert!(matches!(
            host.rehearse(&rollback),
            Err(Objection::WouldLose { .. })
        ));
    });
}

#[test]
fn records_that_only_the_old_binary_drops_are_not_unsaved() {
    let conduct = Conduct {
        format: 0,
        harm: Some((Harm::DropsRecords, "keys")),
        shows_in_trials: true,
        ..Conduct::default()
    };
    with_host(with_release(conduct), |host| {
        let mut task = update_to("new");
        task.policy.accept_loss.insert("keys".to_owned());
        run(host, &task);
        host.rehearse(&update_to("good")).unwrap();
    });
}

#[test]
fn record_that_the_stop_lost_is_reported_and_the_node_serves() {
    with_host(DataConfig::default(), |host| {
        host.rehearse(&update_to("good")).unwrap();
        host.host.data.unsaved = Some(Unsaved::Row);
        assert!(matches!(
            run(host, &update_to("good"))[..],
            [Finding::Lost(_)]
        ));
        assert_eq!(
            host.host.data.records.retained()[&CopyId::numbered(1)],
            None
        );
    });
}

#[test]
fn old_binary_that_starts_again_without_a_copy_serves() {
    with_host(DataConfig::default(), |host| {
        let old = running(host);
        host.host.data.running_delete = Some("keys");
        host.protect(&update_to("good")).unwrap();
        host.shut_down();
        let process = host.host.model.running.take();
        complete(procedure::before_start(host, old, Purpose::Other)).unwrap();
        host.host.model.running = process;
        crash(host);
        assert!(matches!(
            verify(host).unwrap()[..],
            [Finding::FewerRecords(_)]
        ));
    });
}

#[test]
fn request_that_outlives_the_fence_explains_only_what_the_copy_lacks() {
    for release in ["good", "bad"] {
        with_host(DataConfig::default(), |host| {
            host.host.data.running_delete = Some("keys");
            restart(host, &update_to(release));
            match (release, verify(host).as_deref()) {
                ("good", Ok([Finding::FewerRecords(_)])) | ("bad", Err(Objection::Missing(_))) => {}
                other => panic!("{other:?}"),
            }
        });
    }
}

#[test]
fn withdrawn_rollback_does_not_excuse_the_update() {
    for (release, breaks_login) in [("good", false), ("good", true), ("bad", false)] {
        // A retry restores the origin's copy, which is no rollback.
        for is_retry in [false, true] {
            with_host(DataConfig::default(), |host| {
                let mut rollback = requested_rollback(running(host));
                rollback.policy.accept_loss.insert("keys".to_owned());
                if is_retry {
                    restart(host, &update_to("first"));
                }
                restart(host, &update_to(release));
                complete(procedure::protect(host, &rollback)).unwrap();
                if breaks_login {
                    host.host.data.login_refused_until_ms = u64::MAX;
                }
                match (release, breaks_login, verify(host)) {
                    ("good", false, Ok(_))
                    | ("good", true, Err(Objection::NotVerified(_)))
                    | ("bad", _, Err(Objection::Missing(_))) => {}
                    other => panic!("{other:?}, retry: {is_retry}"),
                }
            });
        }
    }
}

#[test]
fn withdrawn_rollback_keeps_the_consent_of_the_update() {
    with_host(DataConfig::default(), |host| {
        let rollback = requested_rollback(running(host));
        let mut update = update_to("bad");
        update.policy.accept_loss.insert("keys".to_owned());
        restart(host, &update);
        complete(procedure::protect(host, &rollback)).unwrap();
        let findings = verify(host).unwrap();
        assert!(findings.iter().any(|it| matches!(it, Finding::Accepted(_))));
    });
}

#[test]
fn point_that_expires_during_the_restart_is_a_note() {
    with_host(with_points(Conduct::default()), |host| {
        host.host.data.add_point();
        restart(host, &update_to("new"));
        host.host.data.expired_points += 1;
        assert!(matches!(
            verify(host).unwrap()[..],
            [Finding::FewerRecords(_)]
        ));
    });
}

#[test]
fn expiry_does_not_fail_the_rollback_if_no_trial_can_run() {
    for has_served in [false, true] {
        with_host(with_points(Conduct::default()), |host| {
            let rollback = DataTask::recovery(running(host));
            host.host.data.add_point();
            host.host.data.files.get_mut(SERIES).unwrap().rows = [(1_000, 0)].into();
            restart(host, &update_to("new"));
            if has_served {
                verify(host).unwrap();
            }
            restart(host, &rollback);
            host.host.data.expired_points = 1_001;
            host.host.data.disk_full_until_ms = u64::MAX;
            assert!(matches!(
                verify(host).unwrap()[..],
                [Finding::FewerRecords(_)]
            ));
        });
    }
}

#[test]
fn expiry_does_not_excuse_a_release_that_drops_points() {
    for shows_in_trials in [true, false] {
        let conduct = Conduct {
            format: 0,
            harm: Some((Harm::DeletesFile, SERIES)),
            shows_in_trials,
            ..Conduct::default()
        };
        with_host(with_points(conduct), |host| {
            host.host.data.add_point();
            host.host.data.files.get_mut(SERIES).unwrap().rows = [(u64::MAX, 0)].into();
            assert_eq!(host.rehearse(&update_to("new")).is_err(), shows_in_trials);
            if !shows_in_trials {
                restart(host, &update_to("new"));
                assert!(matches!(verify(host), Err(Objection::Missing(_))));
            }
        });
    }
}

#[test]
fn file_that_was_unreadable_before_the_roll_does_not_block_a_conversion() {
    with_host(with_new_format(), |host| {
        let rollback = DataTask::recovery(running(host));
        host.host.data.add_unreadable_file(STRAY_FILE);
        run(host, &update_to("new"));
        put(host, "documents", 99);
        run(host, &rollback);
        assert!(host.host.data.memory["documents"].contains_key(&99));
    });
}

#[test]
fn rollback_that_would_replace_a_new_unreadable_file_names_it() {
    with_host(with_new_format(), |host| {
        let rollback = DataTask::recovery(running(host));
        run(host, &update_to("new"));
        host.host.data.add_unreadable_file(OPAQUE_FILE);
        let Err(objection) = host.protect(&rollback) else {
            restart(host, &rollback);
            panic!(
                "the rollback proceeds: {:?}",
                host.host.data.promises.violations
            );
        };
        let text = objection.to_string();
        assert!(text.contains("documents: all in opaque"), "{text}");
    });
}

#[test]
fn write_during_a_lapse_of_the_fence_survives_the_rollback() {
    with_host(DataConfig::default(), |host| {
        let rollback = DataTask::recovery(running(host));
        restart(host, &update_to("good"));
        host.host.data.fence = None;
        put(host, "keys", 99);
        host.host.data.maintain_fence();
        run(host, &rollback);
        assert!(host.host.data.memory["keys"].contains_key(&99));
    });
}

#[test]
fn old_unreadable_file_is_no_damage_on_a_host_without_a_login_or_a_fence() {
    with_host(
        DataConfig {
            has_login: false,
            ..without_fence()
        },
        |host| {
            host.host.data.add_unreadable_file(STRAY_FILE);
            restart(host, &update_to("new"));
            host.rehearse(&update_to("good")).unwrap();
        },
    );
}

#[test]
fn running_delete_is_a_possible_loss_in_an_irreversible_update() {
    for (release, running_delete) in [("good", Some("keys")), ("bad", None)] {
        with_host(DataConfig::default(), |host| {
            host.host.data.running_delete = running_delete;
            let mut task = update_to(release);
            task.is_irreversible = true;
            restart(host, &task);
            match (release, verify(host).as_deref()) {
                ("good", Ok([Finding::Lost(_)])) | ("bad", Err(Objection::Missing(_))) => {}
                other => panic!("{other:?}"),
            }
        });
    }
}

/// Runs `test` after an update whose rollback would lose a document.
fn with_lossy_rollback(test: impl FnOnce(&mut ModelHost<'_>, &DataTask)) {
    let config = DataConfig {
        can_convert: false,
        ..with_new_format()
    };
    with_host(config, |host| {
        let rollback = requested_rollback(running(host));
        host.host.data.add_unreadable_file(STRAY_FILE);
        run(host, &update_to("new"));
        put(host, "documents", 99);
        test(host, &rollback);
    });
}

#[test]
fn refused_rollback_names_what_the_old_binary_cannot_read() {
    with_lossy_rollback(|host, rollback| {
        let text = host.rehearse(rollback).unwrap_err().to_string();
        assert!(text.contains("old binary cannot read documents)"), "{text}");
    });
}

#[test]
fn skipping_is_advised_only_if_the_first_trial_fails() {
    let mut was_advised = false;
    for operations in 0..40 {
        with_lossy_rollback(|host, rollback| {
            host.host.data.operations_left = Some(operations);
            let objection = host.rehearse(rollback).unwrap_err();
            if objection.to_string().contains("--skip-rehearsal") {
                assert!(!host.host.data.step.has_run_trial, "{objection}");
                was_advised = true;
            }
        });
    }
    assert!(was_advised);
}

/// Audits many rehearsals of a good release on a node that serves clients.
fn rehearse_under_load(quirk: Quirk, prepare: fn(&mut ModelHost<'_>)) {
    let config = DataConfig {
        quirks: vec![quirk],
        ..DataConfig::default()
    };
    with_host(config, |host| {
        host.host.ready = true;
        prepare(host);
        let data = host.host.data.clone();
        for _ in 0..2_000 {
            host.host.data = data.clone();
            let result = host.rehearse(&update_to("good"));
            let violations = &host.host.data.promises.violations;
            assert!(violations.is_empty(), "{violations:?}: {result:?}");
        }
    });
}

#[test]
fn points_that_expire_in_several_trials_are_no_loss() {
    rehearse_under_load(Quirk::ExpiringRecords, |it| it.host.data.add_point());
}

#[test]
fn record_that_replaces_another_after_a_save_is_no_loss() {
    rehearse_under_load(Quirk::UnsavedRecords, |it| {
        it.host.data.unsaved = Some(Unsaved::UntilNextSave)
    });
}
