//! Cases for `node backup` and `node restore`. A seed chooses the clients' writes and the faults.

use std::collections::BTreeSet;

use aegis_updates_model::data::BackupError;
use aegis_updates_node::data::procedure::Purpose;
use aegis_updates_node::data::procedure::backup::{
    BackupHost as _, Due, check_backup, check_restore, copy_for_backup,
};
use aegis_updates_testbed::simulation::data::database::{Content, STORED_MODELS};

use super::*;

const SEEDS: u64 = 1_000;

/// Runs `test` for each seed, on a fresh host with two secrets.
fn for_each_seed(config: DataConfig, mut test: impl FnMut(&mut ModelHost<'_>, u64)) {
    with_host(config, |host| {
        put(host, VAULT, 0);
        put(host, VAULT, 1);
        let fresh = (host.host.data.clone(), host.host.model.running.clone());
        for seed in 0..SEEDS {
            (host.host.data, host.host.model.running) = fresh.clone();
            *host.random = Random::new(seed);
            test(host, seed);
        }
    });
}

/// Backs up a serving node, and returns whether clients have waited.
fn back_up(host: &mut ModelHost<'_>) -> Result<bool, BackupError> {
    host.host.ready = true;
    host.host.data.backups.busy_percent = host.random.between(0, 4) * 20;
    let binary = complete(check_backup(host))?;
    let proven = complete(copy_for_backup(host, &CopyId::of_backup(), binary))?;
    Ok(proven.have_clients_waited)
}

#[test]
fn successful_backup_has_every_record_that_clients_have_not_deleted() {
    let mut outcomes = BTreeSet::new();
    for config in [DataConfig::default(), without_fence()] {
        for_each_seed(config, |host, seed| {
            let before = host.host.data.clone();
            let result = back_up(host);
            let data = &host.host.data;
            assert_eq!(data.records, before.records, "seed {seed}");
            assert_eq!(data.fence, None, "seed {seed}");
            let fenced_after = data.backups.fenced_after;
            assert!(matches!(fenced_after, None | Some(3)), "seed {seed}");
            outcomes.insert(result.clone().ok());
            let Ok(have_clients_waited) = result else {
                assert_eq!(data.backups.open_copies, 3, "seed {seed}: {result:?}");
                return;
            };
            assert_eq!(have_clients_waited, fenced_after.is_some(), "seed {seed}");
            for model in STORED_MODELS {
                let copied = &data.copies[&CopyId::of_backup()].files[model];
                let mut kept = before.memory[model].clone();
                kept.retain(|key, _| data.memory[model].contains_key(key));
                // No count can tell the record that a stale file lacks from one that a client has deleted.
                let may_be_masked =
                    data.backups.stale.contains(model) && kept.len() < before.memory[model].len();
                let lacking = kept.keys().filter(|it| !copied.rows.contains_key(it));
                let limit = usize::from(may_be_masked);
                assert!(lacking.count() <= limit, "seed {seed}: {model}");
                assert_eq!(copied.format, 0, "seed {seed}: {model}");
            }
        });
    }
    assert_eq!(outcomes, [None, Some(false), Some(true)].into());
}

#[test]
fn backup_of_a_busy_node_succeeds_if_clients_can_wait() {
    for_each_seed(DataConfig::default(), |host, seed| {
        assert_eq!(back_up(host).err(), None, "seed {seed}");
    });
}

#[test]
fn backup_needs_a_verified_database_with_its_files_and_secrets() {
    with_host(DataConfig::default(), |host| {
        put(host, VAULT, 0);
        restart(host, &update_to("good"));
        assert_eq!(complete(check_backup(host)), Err(BackupError::NotVerified));
        verify(host).unwrap();
        assert_eq!(complete(check_backup(host)), Ok(running(host)));
        crash(host);
        assert_eq!(complete(check_backup(host)), Err(BackupError::ImportDue));
        host.host.data.is_in_memory = true;
        assert_eq!(complete(check_backup(host)), Err(BackupError::InMemory));
        host.host.model.running = None;
        assert_eq!(complete(check_backup(host)), Err(BackupError::NotRunning));
    });
}

/// Changes or empties some models, and returns what the database then holds.
fn write_at_random(host: &mut ModelHost<'_>) -> Content {
    for model in STORED_MODELS.into_iter().chain([VAULT]) {
        let write = match host.random.percent(30) {
            true => Write::DeleteAll,
            false => Write::draw(host.random, &host.host.data.memory[model]),
        };
        host.write(model, write, false);
    }
    host.host.data.memory.clone()
}

/// Runs a step. If it was interrupted, repeats it or returns its error.
fn step<T>(
    host: &mut ModelHost<'_>,
    run: impl Fn(&mut ModelHost<'_>) -> Result<T, Objection>,
) -> Result<T, Objection> {
    let result = run(host);
    if !std::mem::take(&mut host.is_killed) {
        return result;
    }
    host.host.data.operations_left = None;
    // Without a fence, no rollback undoes a restore, because clients may have written.
    let is_repeated = !host.config.can_refuse_clients || host.random.percent(50);
    if is_repeated { run(host) } else { result }
}

#[test]
fn restore_is_complete_or_refused_or_undone() {
    let mut outcomes = BTreeSet::new();
    for config in [DataConfig::default(), without_fence()] {
        for_each_seed(config, |host, seed| {
            let process = host.host.model.running.clone();
            let binary = running(host);
            let archive = CopyId::of_archive(1, binary);
            let archived = write_at_random(host);
            complete(host.copy_live(&archive, &Due::Everything)).unwrap();
            let mut before = write_at_random(host);
            let files = host.host.data.files.clone();
            let is_down = host.random.percent(20);
            if is_down {
                host.host.model.running = None;
                before.entry(VAULT).or_default().clear();
            }
            let mut task = update_to("");
            task.target = binary;
            task.policy.restore_copy = Some(archive);
            let accepted = before.keys().filter(|_| host.random.percent(85));
            task.policy.accept_loss = accepted.map(|it| (*it).to_owned()).collect();
            let mut unaccepted = before.clone();
            unaccepted.retain(|model, _| !task.policy.accepts(model));

            let records = host.host.data.records.clone();
            let checked = complete(check_restore(host, task.policy.clone()));
            assert_eq!(host.host.data.records, records, "seed {seed}");
            // A stopped database may have secrets, and loses nothing in a file that equals the archive's.
            let needs_consent = unaccepted.iter().any(|(model, rows)| match is_down {
                true => *model == VAULT || !rows.is_empty() && *rows != archived[model],
                false => !rows.is_empty(),
            });
            assert_eq!(checked.is_err(), needs_consent, "seed {seed}: {checked:?}");

            let protect = |host: &mut ModelHost<'_>, task: &DataTask| {
                step(host, |it| complete(procedure::protect(it, task)))
            };
            let switch = |host: &mut ModelHost<'_>, purpose: Purpose<'_>| {
                host.shut_down();
                host.host.model.running = None;
                step(host, |it| {
                    complete(procedure::before_start(it, binary, purpose))
                })?;
                host.host.model.running.clone_from(&process);
                crash(host);
                step(host, verify)
            };
            host.host.data.operations_left = Some(host.random.between(0, 60));
            if protect(host, &task).is_err() {
                assert_eq!(host.host.data.files, files, "seed {seed}");
                outcomes.insert("refused");
                return;
            }
            assert!(!needs_consent, "seed {seed}");
            if let Ok(findings) = switch(host, Purpose::Other) {
                let mut expected = archived;
                let secrets = before[VAULT].iter().chain(&expected[VAULT]);
                let secrets = secrets.map(|(key, value)| (*key, *value)).collect();
                expected.insert(VAULT, secrets);
                assert_eq!(host.host.data.memory, expected, "seed {seed}");
                let has_alarm = findings.iter().any(|it| matches!(it, Finding::Lost(_)));
                assert!(is_down || !has_alarm, "seed {seed}: {findings:?}");
                let mut copies = host.host.data.copies.values();
                assert!(copies.any(|it| it.files == files), "seed {seed}");
                outcomes.insert("restored");
                return;
            }
            host.host.data.operations_left = None;
            let undone = protect(host, &DataTask::recovery(binary))
                .and_then(|_| switch(host, Purpose::Rollback));
            assert!(undone.is_ok(), "seed {seed}: {undone:?}");
            assert_eq!(host.host.data.memory, before, "seed {seed}");
            outcomes.insert("undone");
        });
    }
    assert_eq!(outcomes, ["refused", "restored", "undone"].into());
}
