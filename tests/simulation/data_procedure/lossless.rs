//! Cases for carried secrets, conversions and the comparison of values.

use aegis_updates_node::data::host::DataHost as _;
use aegis_updates_testbed::simulation::data::database::Rows;

use super::*;

fn is_loss_reported(host: &ModelHost<'_>) -> bool {
    !host.host.data.records.memory_losses().is_empty()
}

#[test]
fn crash_during_the_plan_loses_only_newer_secrets() {
    for (has_newer, is_rolled_back) in [(false, false), (false, true), (true, false), (true, true)]
    {
        with_host(DataConfig::default(), |host| {
            let rollback = DataTask::recovery(running(host));
            put(host, VAULT, 1);
            run(host, &update_to("new"));
            if has_newer {
                put(host, VAULT, 2);
            }
            crash(host);
            let is_reported = if is_rolled_back {
                run(host, &rollback)
                    .iter()
                    .any(|it| matches!(it, Finding::Lost(_)))
            } else {
                complete(procedure::catch_up(host, true)).unwrap();
                is_loss_reported(host)
            };
            assert_eq!(host.host.data.memory[VAULT], Rows::from([(1, 1)]));
            assert_eq!(is_reported, has_newer);
        });
    }
}

#[test]
fn export_outlives_the_plan_only_while_its_import_is_due() {
    with_host(DataConfig::default(), |host| {
        put(host, VAULT, 1);
        run(host, &update_to("new"));
        crash(host);
        host.host.data.login_refused_until_ms = u64::MAX;
        complete(procedure::catch_up(host, false)).unwrap_err();
        assert_eq!(host.host.data.export.len(), 1);

        host.host.data.login_refused_until_ms = 0;
        complete(procedure::catch_up(host, false)).unwrap();
        assert_eq!(host.host.data.memory[VAULT].len(), 1);
        assert!(host.host.data.export.is_empty() && !is_loss_reported(host));

        crash(host);
        complete(procedure::catch_up(host, false)).unwrap();
        assert!(is_loss_reported(host));
    });
}

#[test]
fn loss_of_a_secret_written_while_the_import_waits_is_reported() {
    for (is_login_refused, has_newer) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        with_host(DataConfig::default(), |host| {
            put(host, VAULT, 1);
            run(host, &update_to("new"));
            crash(host);
            if is_login_refused {
                host.host.data.login_refused_until_ms = u64::MAX;
                complete(procedure::catch_up(host, true)).unwrap_err();
                host.host.data.login_refused_until_ms = 0;
            } else {
                // The monitor has noted the exit, and finds the next process unhealthy.
                let memory = complete(host.memory()).unwrap();
                host.host.data.records.carry_mut().note_exit(memory, None);
                complete(procedure::postpone_import(host)).unwrap();
            }
            if has_newer {
                put(host, VAULT, 2);
            }
            crash(host);
            complete(procedure::catch_up(host, true)).unwrap();
            assert_eq!(host.host.data.memory[VAULT], Rows::from([(1, 1)]));
            assert_eq!(is_loss_reported(host), has_newer, "{is_login_refused}");
        });
    }
}

#[test]
fn rehearsal_refuses_changed_values() {
    let conduct = Conduct {
        format: 0,
        harm: Some((Harm::ChangesValues, "keys")),
        shows_in_trials: true,
        ..Conduct::default()
    };
    with_host(with_release(conduct), |host| {
        let objection = complete(procedure::rehearse(host, &update_to("new"))).unwrap_err();
        assert!(
            objection.to_string().contains("(keys: values differ)"),
            "{objection}"
        );
    });
}

#[test]
fn automatic_rollback_converts_with_and_without_a_login() {
    for has_login in [true, false] {
        let config = with_release(Conduct {
            format: 1,
            ..Conduct::default()
        });
        with_host(
            DataConfig {
                has_login,
                ..config
            },
            |host| {
                let rollback = DataTask::recovery(running(host));
                run(host, &update_to("new"));
                put(host, "documents", 99);
                let before = host.host.data.memory.clone();
                run(host, &rollback);
                assert_eq!(host.host.data.memory, before);
                assert!(!host.host.data.copies.keys().any(CopyId::is_converted));
            },
        );
    }
}

#[test]
fn rollback_notices_a_file_that_changed_its_encoding_after_the_rehearsal() {
    with_host(
        with_release(Conduct {
            format: 1,
            ..Conduct::default()
        }),
        |host| {
            let rollback = DataTask {
                policy: DataPolicy::default(),
                ..DataTask::recovery(running(host))
            };
            run(host, &update_to("new"));
            host.host.data.files.get_mut("documents").unwrap().format = 0;
            complete(procedure::rehearse(host, &rollback)).unwrap();
            put(host, "documents", 99);
            run(host, &rollback);
            assert!(host.host.data.memory["documents"].contains_key(&99));
        },
    );
}

#[test]
fn downgrade_converts_what_was_written_after_its_rehearsal() {
    with_host(
        with_release(Conduct {
            format: 1,
            ..Conduct::default()
        }),
        |host| {
            let downgrade = DataTask {
                is_downgrade: true,
                target: running(host),
                ..update_to("")
            };
            run(host, &update_to("new"));
            complete(procedure::rehearse(host, &downgrade)).unwrap();
            put(host, "documents", 99);
            let before = host.host.data.memory.clone();
            run(host, &downgrade);
            assert_eq!(host.host.data.memory, before);
            assert!(!host.host.data.copies.keys().any(CopyId::is_converted));
        },
    );
}

#[test]
fn recovery_does_not_assume_that_an_external_binary_left_the_files_alone() {
    let config = DataConfig {
        can_convert: false,
        ..with_release(Conduct {
            format: 1,
            ..Conduct::default()
        })
    };
    with_host(config, |host| {
        let (recovery, update) = (DataTask::recovery(running(host)), update_to("new"));
        complete(procedure::rehearse(host, &update)).unwrap();
        host.host.model.installed = update.target;
        host.host.model.running.as_mut().unwrap().digest = update.target;
        crash(host);
        put(host, "documents", 99);
        host.shut_down();
        host.host.model.running = None;
        let refusal = complete(procedure::protect(host, &recovery)).unwrap_err();
        assert!(matches!(refusal, Objection::WouldLose { .. }), "{refusal}");
    });
}

#[test]
fn crash_between_the_rehearsal_and_the_drain_is_reported() {
    with_host(DataConfig::default(), |host| {
        put(host, VAULT, 1);
        complete(procedure::rehearse(host, &update_to("new"))).unwrap();
        crash(host);
        assert!(matches!(
            run(host, &update_to("new"))[..],
            [Finding::Lost(_)]
        ));
    });
}

#[test]
fn deleted_export_is_reported_as_a_loss() {
    with_host(DataConfig::default(), |host| {
        put(host, VAULT, 1);
        run(host, &update_to("new"));
        host.host.data.export.clear();
        crash(host);
        complete(procedure::catch_up(host, true)).unwrap();
        assert!(is_loss_reported(host));
    });
}

#[test]
fn restart_of_an_unverified_rollback_converts_again() {
    with_host(
        with_release(Conduct {
            format: 1,
            ..Conduct::default()
        }),
        |host| {
            let target = running(host);
            run(host, &update_to("new"));
            put(host, "documents", 99);
            restart(host, &DataTask::recovery(target));
            run(
                host,
                &DataTask {
                    target,
                    ..update_to("")
                },
            );
            assert!(host.host.data.memory["documents"].contains_key(&99));
        },
    );
}

#[test]
fn rollback_to_a_binary_that_drops_records_needs_consent() {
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
        run(host, &update_to("good"));
        let objection =
            complete(procedure::protect(host, &DataTask::recovery(task.target))).unwrap_err();
        assert!(
            objection.to_string().contains("(keys: 1 of 3)"),
            "{objection}"
        );
    });
}

#[test]
fn refused_rollback_names_the_login_first() {
    with_host(DataConfig::default(), |host| {
        let mut rollback = DataTask::recovery(running(host));
        rollback.policy = DataPolicy::default();
        run(host, &update_to("new"));
        put(host, VAULT, 1);
        host.host.data.login_refused_until_ms = u64::MAX;
        let objection = complete(procedure::rehearse(host, &rollback)).unwrap_err();
        let text = objection.to_string();
        assert!(text.starts_with("the database refused the login"), "{text}");
        assert!(text.ends_with("To proceed anyway, add --accept-loss vault"));
    });
}

#[test]
fn refused_login_reports_the_settings_that_were_not_exported() {
    with_host(DataConfig::default(), |host| {
        let rollback = DataTask::recovery(running(host));
        run(host, &update_to("new"));
        host.host.data.login_refused_until_ms = u64::MAX;
        let findings = complete(procedure::protect(host, &rollback))
            .unwrap()
            .findings;
        let is_reported = |it: &Finding| matches!(it, Finding::SettingsNotExported(_));
        assert!(findings.iter().any(is_reported), "{findings:?}");
    });
}
