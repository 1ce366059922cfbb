//! Cases for `roll --back-up-data` and its rollback.

use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_node::data::procedure::Purpose;
use aegis_updates_testbed::simulation::data::database::{SERIES, STORED_MODELS, STRAY_FILE};

use super::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Checks {
    Counted,
    Uncountable,
    /// A plan without a data policy calls only `before_start`.
    Absent,
}

/// Runs a step, and runs it again if the daemon was killed in it.
fn resume<T>(host: &mut ModelHost<'_>, step: impl Fn(&mut ModelHost<'_>) -> Result<T, Objection>) {
    let mut result = step(host);
    if std::mem::take(&mut host.is_killed) {
        host.host.data.operations_left = None;
        result = step(host);
    }
    result.unwrap();
}

fn switch(host: &mut ModelHost<'_>, checks: Checks, task: &DataTask, purpose: Purpose<'_>) {
    if checks != Checks::Absent {
        resume(host, |host| host.protect(task));
    }
    let mut process = host.host.model.running.take().unwrap();
    resume(host, |host| {
        complete(procedure::before_start(host, task.target, purpose))
    });
    process.digest = task.target;
    host.host.model.running = Some(process);
    crash(host);
}

fn serve(host: &mut ModelHost<'_>, checks: Checks) {
    if checks != Checks::Absent {
        resume(host, |host| host.verify());
    }
    host.host.data.fence = None;
}

/// Returns a rollback that accepts the loss of every stored model.
fn accepted_rollback(target: Digest) -> DataTask {
    let mut task = requested_rollback(target);
    let models = STORED_MODELS.into_iter().chain([SERIES, OTHER_FILES]);
    task.policy.accept_loss = models.map(str::to_owned).collect();
    task
}

/// Updates the node and writes `key`. Returns the previous binary.
fn roll(host: &mut ModelHost<'_>, checks: Checks, key: u64) -> Digest {
    let (old, copy) = (running(host), "whole".parse().unwrap());
    switch(
        host,
        checks,
        &update_to("new"),
        Purpose::BackedUpUpdate(&copy, old),
    );
    serve(host, checks);
    put(host, "keys", key);
    host.host.data.promises.is_rollback_requested = true;
    old
}

/// Updates the node, writes `key`, and starts the previous binary again.
fn roll_and_roll_back(host: &mut ModelHost<'_>, checks: Checks, key: u64) {
    let rollback = accepted_rollback(roll(host, checks, key));
    let accepted = &mut host.host.data.promises.accepted;
    accepted.clone_from(&rollback.policy.accept_loss);
    switch(host, checks, &rollback, Purpose::Rollback);
}

fn is_in_a_copy(host: &ModelHost<'_>, key: u64) -> bool {
    let mut copies = host.host.data.copies.values();
    copies.any(|copy| copy.files["keys"].rows.contains_key(&key))
}

#[test]
fn rollback_restores_the_copy_wherever_the_daemon_is_killed() {
    for checks in [Checks::Counted, Checks::Uncountable, Checks::Absent] {
        let config = DataConfig {
            is_countable: checks != Checks::Uncountable,
            ..with_release(Conduct {
                format: 1,
                ..Conduct::default()
            })
        };
        with_host(config, |host| {
            let before = host.host.clone();
            for operations in 0.. {
                *host.host = before.clone();
                host.host.data.operations_left = Some(operations);
                roll_and_roll_back(host, checks, 99);
                serve(host, checks);
                let (data, case) = (
                    &host.host.data,
                    format!("{checks:?}, killed after {operations}"),
                );
                assert_eq!(data.files, before.data.files, "{case}");
                assert_eq!(data.promises.violations, [], "{case}");
                assert_eq!(data.records.restart(), None, "{case}");
                assert!(is_in_a_copy(host, 99), "{case}");
                // A later rollback would restore it again.
                assert_eq!(host.host.copied_binaries().count(), 0, "{case}");
                if data.operations_left.is_some() {
                    break;
                }
            }
        });
    }
}

#[test]
fn rollback_that_discards_writes_needs_exactly_the_consent_that_it_names() {
    for (checks, named) in [
        (Checks::Counted, "keys"),
        (Checks::Uncountable, OTHER_FILES),
    ] {
        let config = DataConfig {
            is_countable: checks == Checks::Counted,
            ..DataConfig::default()
        };
        with_host(config, |host| {
            let mut rollback = requested_rollback(roll(host, checks, 99));
            let refusal = host.rehearse(&rollback).unwrap_err();
            assert!(matches!(refusal, Objection::WouldLose { .. }), "{refusal}");
            let needed = host.host.data.records.status().rollback_loses;
            assert!(needed.contains(named), "{needed:?}");
            for omitted in &needed {
                rollback.policy.accept_loss.clone_from(&needed);
                rollback.policy.accept_loss.remove(omitted);
                let result = complete(procedure::protect(host, &rollback));
                assert!(matches!(result, Err(Objection::WouldLose { .. })));
            }
            assert!(host.host.data.files["keys"].rows.contains_key(&99));

            // Until the rollback begins, another node's refusal can make the operator repeat it.
            rollback.policy.accept_loss.clone_from(&needed);
            host.rehearse(&rollback).unwrap();
            assert_eq!(host.host.data.records.status().rollback_loses, needed);

            switch(host, checks, &rollback, Purpose::Rollback);
            serve(host, checks);
            let data = &host.host.data;
            assert!(!data.files["keys"].rows.contains_key(&99));
            assert!(data.records.status().rollback_loses.is_empty());
            assert_eq!(data.promises.violations, []);
        });
    }
}

#[test]
fn rollback_needs_no_consent_while_clients_are_shut_out() {
    with_host(DataConfig::default(), |host| {
        let (old, copy) = (running(host), "whole".parse().unwrap());
        let purpose = Purpose::BackedUpUpdate(&copy, old);
        switch(host, Checks::Counted, &update_to("new"), purpose);
        let rollback = requested_rollback(old);
        switch(host, Checks::Counted, &rollback, Purpose::Rollback);
        serve(host, Checks::Counted);
        assert_eq!(running(host), old);
        assert_eq!(host.host.data.promises.violations, []);
    });
}

#[test]
fn checker_rejects_a_requested_restore_without_consent() {
    with_host(DataConfig::default(), |host| {
        let rollback = requested_rollback(roll(host, Checks::Absent, 99));
        switch(host, Checks::Absent, &rollback, Purpose::Rollback);
        let violations = &host.host.data.promises.violations;
        assert!(violations.iter().any(|(rule, _)| *rule == "R1"));
    });
}

#[test]
fn automatic_rollback_keeps_a_write_that_is_saved_at_the_stop() {
    for had_clients in [false, true] {
        with_host(DataConfig::default(), |host| {
            let (old, copy) = (running(host), "whole".parse().unwrap());
            let purpose = Purpose::BackedUpUpdate(&copy, old);
            switch(host, Checks::Counted, &update_to("new"), purpose);
            if had_clients {
                host.host.data.fence = None;
            }
            complete(procedure::protect(host, &DataTask::recovery(old))).unwrap();
            // The stop changes a file after the decision.
            host.host.model.running = None;
            let keys = host.host.data.files.get_mut("keys").unwrap();
            keys.rows.insert(99, 99);
            let result = complete(procedure::before_start(host, old, Purpose::Rollback));
            let is_refused = matches!(result, Err(Objection::WouldLose { .. }));
            let is_kept = host.host.data.files["keys"].rows.contains_key(&99);
            assert_eq!([is_refused, is_kept], [had_clients; 2], "{result:?}");
        });
    }
}

/// The daemon is killed after it has recorded a rollback's restore. Returns the rollback and its copy.
fn interrupt_restore(host: &mut ModelHost<'_>) -> (DataTask, CopyId) {
    let (old, copy) = (running(host), "whole".parse().unwrap());
    let purpose = Purpose::BackedUpUpdate(&copy, old);
    switch(host, Checks::Counted, &update_to("new"), purpose);
    serve(host, Checks::Counted);
    let rollback = accepted_rollback(old);
    host.protect(&rollback).unwrap();
    host.host.data.records.record_start(None, None).unwrap();
    (rollback, copy)
}

#[test]
fn half_restored_node_needs_a_rollback_or_the_deletion_of_its_copy() {
    for is_countable in [true, false] {
        let config = DataConfig {
            is_countable,
            ..DataConfig::default()
        };
        with_host(config, |host| {
            let (rollback, copy) = interrupt_restore(host);
            let old = rollback.target;
            host.host.model.running.as_mut().unwrap().digest = old;
            let plain_restart = DataTask {
                is_rollback: false,
                ..rollback.clone()
            };
            // A rollback that is withdrawn before the stop repairs nothing.
            host.protect(&rollback).unwrap();
            for task in [&plain_restart, &update_to("good")] {
                complete(procedure::rehearse(host, task)).unwrap_err();
                let refusal = complete(procedure::protect(host, task)).unwrap_err();
                assert!(refusal.to_string().contains("delete-copy NODE whole"));
            }
            // Nor does a start after a crash.
            let process = host.host.model.running.take();
            complete(procedure::before_start(host, old, Purpose::Other)).unwrap();
            host.host.model.running = process;
            assert!(matches!(verify(host), Err(Objection::NotVerified(_))));

            let refused = host.host.clone();
            run(host, &rollback);

            *host.host = refused;
            assert!(!host.host.data.records.needs(&copy));
            host.host.data.copies.remove(&copy).unwrap();
            run(host, &plain_restart);
        });
    }
}

#[test]
fn copy_survives_a_manual_start_during_its_restore() {
    with_host(DataConfig::default(), |host| {
        let (rollback, copy) = interrupt_restore(host);
        // The second attempt no longer finds an unfinished restore.
        for _ in 0..2 {
            assert!(matches!(verify(host), Err(Objection::NotVerified(_))));
            host.protect(&rollback).unwrap();
            assert_eq!(host.host.copied_binaries().count(), 1);
            assert!(host.host.data.records.needs(&copy));
        }
        switch(host, Checks::Counted, &rollback, Purpose::Rollback);
        verify(host).unwrap();
    });
}

#[test]
fn cancelled_restore_is_neither_expected_nor_reported() {
    with_host(DataConfig::default(), |host| {
        let task = restore_after_update(host, "keys");
        host.host.data.has_own_log = true;
        restart(host, &task);
        assert_eq!(host.host.data.records.restart().unwrap().restores(), []);
        let findings = verify(host).unwrap();
        assert!(
            !findings
                .iter()
                .any(|it| matches!(it, Finding::Restored { .. }))
        );
    });
}

#[test]
fn cancelled_restore_keeps_its_copy_and_lets_the_node_serve() {
    with_host(DataConfig::default(), |host| {
        let (rollback, copy) = interrupt_restore(host);
        host.host.data.has_own_log = true;
        let mut process = host.host.model.running.take().unwrap();
        process.digest = rollback.target;
        complete(procedure::before_start(
            host,
            rollback.target,
            Purpose::Rollback,
        ))
        .unwrap();
        assert!(host.host.data.copies.contains_key(&copy));
        host.host.model.running = Some(process);
        crash(host);
        verify(host).unwrap();
    });
}

#[test]
fn second_rollback_in_one_plan_also_saves_the_replaced_files() {
    with_host(DataConfig::default(), |host| {
        for key in [98, 99] {
            roll_and_roll_back(host, Checks::Counted, key);
            serve(host, Checks::Counted);
            assert!(is_in_a_copy(host, key));
        }
    });
}

#[test]
fn update_after_an_unverified_rollback_is_compared() {
    with_host(DataConfig::default(), |host| {
        host.host.data.add_unreadable_file(STRAY_FILE);
        roll_and_roll_back(host, Checks::Counted, 99);
        restart(host, &update_to("bad"));
        assert!(matches!(verify(host), Err(Objection::Missing(_))));
    });
}

#[test]
fn running_database_is_not_copied() {
    with_host(without_fence(), |host| {
        let (old, copy) = (running(host), "whole".parse().unwrap());
        let purpose = Purpose::BackedUpUpdate(&copy, old);
        complete(procedure::before_start(host, old, purpose)).unwrap();
        assert_eq!(host.host.copied_binaries().count(), 0);
    });
}

#[test]
fn rollback_whose_copy_was_deleted_does_not_start() {
    with_host(DataConfig::default(), |host| {
        let (old, copy) = (running(host), "whole".parse().unwrap());
        switch(
            host,
            Checks::Counted,
            &update_to("new"),
            Purpose::BackedUpUpdate(&copy, old),
        );
        serve(host, Checks::Counted);
        host.protect(&accepted_rollback(old)).unwrap();
        host.host.model.running = None;
        host.host.data.copies.clear();
        let result = complete(procedure::before_start(host, old, Purpose::Rollback));
        assert_eq!(result, Err(Objection::NoSuchCopy(copy)));
    });
}
