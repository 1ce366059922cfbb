//! Runs the data checks step by step on one model host, for cases that need an exact sequence.

mod backups;
mod expiry;
mod lossless;
mod memory;
mod missed_writes;
mod other_files;
mod reboots;
mod shortfalls;
mod whole_copy;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_node::data::follow_up::FollowUp;
use aegis_updates_node::data::procedure;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::data::config::DataConfig;
use aegis_updates_testbed::simulation::data::database::{Conduct, Harm, VAULT, Write};
use aegis_updates_testbed::simulation::data::host::{ModelHost, complete};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use serde_json::{Value, json};

/// Changes the records in their stored form.
fn edit_records(host: &mut ModelHost<'_>, edit: impl FnOnce(&mut Value)) {
    let mut stored = json!(host.host.data.records);
    edit(&mut stored);
    host.host.data.records = serde_json::from_value(stored).unwrap();
}

/// Runs `test` on a drained host. The release "bad" drops a key, but not in trials.
fn with_host(config: DataConfig, test: impl FnOnce(&mut ModelHost<'_>)) {
    let conduct = Conduct {
        harm: Some((Harm::DropsRecords, "keys")),
        ..Conduct::default()
    };
    let config = DataConfig {
        conduct: config
            .conduct
            .into_iter()
            .chain([(Digest::of(b"bad"), conduct)])
            .collect(),
        has_direct_clients: false,
        ..config
    };
    let world_config = WorldConfig {
        data: Some(config.clone()),
        ..fixed_config(1)
    };
    let mut world = World::new(1, world_config, false);
    world.form();
    let host = &mut world.members[0].host;
    host.ready = false;
    test(&mut ModelHost {
        host,
        config: &config,
        random: &mut Random::new(1),
        now_ms: world.now + 1_000,
        has_faults: false,
        is_killed: false,
    });
}

fn without_fence() -> DataConfig {
    DataConfig {
        can_refuse_clients: false,
        ..DataConfig::default()
    }
}

fn update_to(release: &str) -> DataTask {
    DataTask {
        is_rollback: false,
        policy: DataPolicy::default(),
        ..DataTask::recovery(Digest::of(release.as_bytes()))
    }
}

fn requested_rollback(target: Digest) -> DataTask {
    DataTask {
        policy: DataPolicy::default(),
        ..DataTask::recovery(target)
    }
}

/// Runs every step up to the comparison.
fn restart(host: &mut ModelHost<'_>, task: &DataTask) {
    complete(procedure::protect(host, task)).unwrap();
    host.shut_down();
    let mut process = host.host.model.running.take().unwrap();
    complete(procedure::before_start(
        host,
        task.target,
        procedure::Purpose::Other,
    ))
    .unwrap();
    host.host
        .data
        .start(task.target, host.config.conduct_of(task.target));
    process.digest = task.target;
    host.host.model.running = Some(process);
}

fn verify(host: &mut ModelHost<'_>) -> Result<Vec<Finding>, Objection> {
    complete(procedure::verify(host))
}

fn with_release(conduct: Conduct) -> DataConfig {
    DataConfig {
        conduct: [(Digest::of(b"new"), conduct)].into(),
        ..DataConfig::default()
    }
}

fn running(host: &ModelHost<'_>) -> Digest {
    host.host.model.running.as_ref().unwrap().digest
}

fn put(host: &mut ModelHost<'_>, model: &'static str, key: u64) {
    host.write(model, Write::Put { key, value: key }, false);
}

/// Restarts and verifies the database, and lets clients in.
fn run(host: &mut ModelHost<'_>, task: &DataTask) -> Vec<Finding> {
    restart(host, task);
    let findings = verify(host).unwrap();
    host.host.data.fence = None;
    findings
}

/// The database crashes, and its process manager starts it again.
fn crash(host: &mut ModelHost<'_>) {
    let binary = running(host);
    host.host.data.start(binary, host.config.conduct_of(binary));
}

/// Returns the losses that the checks after an exit have put in the outbox.
fn reported_losses(host: &ModelHost<'_>) -> Vec<LostData> {
    let findings = host.host.data.records.crash_findings().iter();
    let loss = |finding: &Finding| match finding {
        Finding::Lost(lost) => Some(lost.clone()),
        _ => None,
    };
    findings.filter_map(loss).collect()
}

#[test]
fn crash_after_the_plan_is_a_possible_loss_if_the_count_is_refused() {
    for (is_crash, expected) in [(true, vec![LostData::uncounted()]), (false, Vec::new())] {
        with_host(DataConfig::default(), |host| {
            run(host, &update_to("good"));
            let keeps_following = true;
            complete(procedure::follow_up(
                host,
                FollowUp::EndPlan { keeps_following },
            ))
            .unwrap();
            if is_crash {
                let binary = running(host);
                host.host.crashes.push((host.now_ms, binary));
            }
            crash(host);
            host.host.data.login_refused_until_ms = u64::MAX;
            let is_plan_open = false;
            complete(procedure::follow_up(
                host,
                FollowUp::CompareRun { is_plan_open },
            ))
            .unwrap();
            assert_eq!(reported_losses(host), expected);
        });
    }
}

/// Makes a good update, and returns the task that restores a model from its copy.
fn restore_after_update(host: &mut ModelHost<'_>, model: &str) -> DataTask {
    let mut task = update_to("good");
    restart(host, &task);
    verify(host).unwrap();
    task.policy.restore_copy = Some(CopyId::numbered(1));
    task.policy.accept_loss.insert(model.to_owned());
    task
}

#[test]
fn loss_is_reported_again_until_the_daemon_has_recorded_it() {
    with_host(without_fence(), |host| {
        restart(host, &update_to("bad"));
        let findings = verify(host).unwrap();
        assert!(matches!(findings[..], [Finding::Lost(_)]), "{findings:?}");
        assert_eq!(verify(host), Ok(findings));
        complete(procedure::confirm_reported(host)).unwrap();
        assert_eq!(verify(host), Ok(Vec::new()));
    });
}

#[test]
fn restore_that_would_restore_nothing_is_refused() {
    for (model, is_uncountable) in [("key", false), ("vault", false), ("keys", true)] {
        with_host(DataConfig::default(), |host| {
            let task = restore_after_update(host, model);
            // A running model database is always countable.
            host.host.model.running = None;
            edit_records(host, |it| it["is_uncountable"] = json!(is_uncountable));
            let objection = complete(procedure::rehearse(host, &task)).unwrap_err();
            assert!(
                matches!(objection, Objection::NothingToRestore { .. }),
                "{objection}"
            );
        });
    }
}

#[test]
fn only_the_verified_binary_turns_the_checks_off() {
    for is_countable in [true, false] {
        let config = DataConfig {
            is_countable,
            ..with_release(Conduct {
                lacks_routes: true,
                ..Conduct::default()
            })
        };
        with_host(config, |host| {
            host.host.model.running = None;
            let refusal = complete(procedure::rehearse(host, &update_to("new"))).err();
            let expected = is_countable.then_some(Objection::NotRehearsed(DataError::NotCountable));
            assert_eq!(refusal, expected);
            assert_eq!(host.host.data.records.is_uncountable(), !is_countable);
        });
    }
}

#[test]
fn release_without_routes_fails_after_an_uncounted_origin() {
    let config = with_release(Conduct {
        lacks_routes: true,
        ..Conduct::default()
    });
    with_host(config, |host| {
        let mut task = update_to("new");
        task.policy.skip_rehearsal = true;
        task.policy.accept_loss.insert(VAULT.to_owned());
        put(host, "keys", 99);
        host.host.data.stalled_until_ms = u64::MAX;
        restart(host, &task);
        host.host.data.stalled_until_ms = 0;
        let result = verify(host);
        assert!(matches!(result, Err(Objection::Missing(_))), "{result:?}");
    });
}

#[test]
fn counted_database_without_routes_needs_one_skipped_rehearsal() {
    let (mut task, mut reading) = (update_to("good"), None);
    with_host(DataConfig::default(), |host| {
        run(host, &task);
        reading = host.host.data.records.last_reading().cloned();
    });
    let config = DataConfig {
        is_countable: false,
        ..DataConfig::default()
    };
    with_host(config, |host| {
        edit_records(host, |it| it["last_reading"] = json!(reading));
        let refusal = complete(procedure::rehearse(host, &task)).unwrap_err();
        assert_eq!(refusal, Objection::NotRehearsed(DataError::NotCountable));
        task.policy.skip_rehearsal = true;
        assert!(run(host, &task).contains(&Finding::NotCompared(DataError::NotCountable)));
        let prepared = complete(procedure::rehearse(host, &update_to("new"))).unwrap();
        assert!(!prepared.is_checked);
    });
}

#[test]
fn restore_after_a_failed_start_keeps_the_verified_files() {
    with_host(DataConfig::default(), |host| {
        let task = restore_after_update(host, "keys");
        restart(host, &update_to("bad"));
        verify(host).unwrap_err();
        run(host, &task);
        assert!(host.host.data.copies.contains_key(&CopyId::numbered(2)));
    });
}

#[test]
fn restored_model_must_be_complete() {
    with_host(DataConfig::default(), |host| {
        let task = restore_after_update(host, "keys");
        restart(host, &task);
        host.host.data.memory.get_mut("keys").unwrap().pop_first();
        assert!(matches!(verify(host), Err(Objection::Missing(_))));
    });
}

#[test]
fn next_update_clears_a_refused_rollback() {
    with_host(DataConfig::default(), |host| {
        edit_records(host, |it| {
            it["refused_rollback"] = json!(Objection::Missing(Vec::new()))
        });
        complete(procedure::rehearse(host, &update_to("good"))).unwrap();
        assert_eq!(
            json!(host.host.data.records).get("refused_rollback"),
            Some(&Value::Null)
        );
    });
}

#[test]
fn skipped_rehearsal_does_not_excuse_a_failed_comparison() {
    with_host(DataConfig::default(), |host| {
        let mut task = update_to("bad");
        task.policy.skip_rehearsal = true;
        // The database cannot be counted before its stop, and its copy cannot be afterwards.
        host.host.data.stalled_until_ms = u64::MAX;
        restart(host, &task);
        host.host.data.stalled_until_ms = 0;
        host.host.data.disk_full_until_ms = u64::MAX;
        assert!(matches!(verify(host), Err(Objection::NotVerified(_))));
        host.host.data.disk_full_until_ms = 0;
        assert!(matches!(verify(host), Err(Objection::Missing(_))));
    });
}

#[test]
fn restore_keeps_its_source() {
    with_host(DataConfig::default(), |host| {
        let mut task = restore_after_update(host, "keys");
        restart(host, &task);
        verify(host).unwrap();
        // Makes c-2 spare, like the files that a lossless rollback replaced.
        edit_records(host, |it| it["retained"] = json!({}));
        task.policy.restore_copy = Some(CopyId::numbered(2));
        restart(host, &task);
        verify(host).unwrap();
        assert!(host.host.data.copies.contains_key(&CopyId::numbered(2)));
    });
}

#[test]
fn restore_names_its_copy_and_refuses_a_misspelled_model() {
    with_host(DataConfig::default(), |host| {
        let mut task = restore_after_update(host, "keys");
        task.policy.accept_loss.insert("vault".to_owned());
        let findings = complete(procedure::rehearse(host, &task)).unwrap().findings;
        let names_copy = |it: &Finding| it.to_string().ends_with("keys since copy c-1");
        assert!(findings.iter().any(names_copy), "{findings:?}");
        task.policy.accept_loss.insert("document".to_owned());
        let objection = complete(procedure::rehearse(host, &task)).unwrap_err();
        assert!(
            matches!(objection, Objection::NoSuchModel { .. }),
            "{objection}"
        );
    });
}
