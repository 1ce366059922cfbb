//! Cases for a reboot during an operator's drain.

use aegis_updates_node::data::procedure::RebootNote;
use aegis_updates_testbed::simulation::data::database::Rows;

use super::memory::{needed_consent, start_in_memory};
use super::*;

/// Returns the consent that a drain needs, if it accepts these models.
fn check_stop(host: &mut ModelHost<'_>, accepted: &[String]) -> Vec<String> {
    let policy = DataPolicy::new(accepted, false).unwrap();
    needed_consent(complete(procedure::check_stop(host, &policy)))
}

fn drain(host: &mut ModelHost<'_>) -> Vec<RebootNote> {
    complete(procedure::export_for_reboot(host)).unwrap()
}

/// Ends the drain, and returns whether the host reports a loss.
fn undrain(host: &mut ModelHost<'_>) -> bool {
    complete(procedure::catch_up(host, false)).unwrap();
    assert!(host.host.data.export.is_empty());
    !host.host.data.records.memory_losses().is_empty()
}

#[test]
fn secrets_survive_repeated_reboots() {
    with_host(DataConfig::default(), |host| {
        put(host, VAULT, 1);
        assert!(matches!(drain(host)[..], [RebootNote::Exported(_)]));
        for _ in 0..2 {
            crash(host);
            verify(host).unwrap();
            assert_eq!(host.host.data.memory[VAULT], Rows::from([(1, 1)]));
        }
        assert!(!undrain(host));
    });
}

#[test]
fn export_before_the_import_keeps_older_and_newer_secrets() {
    with_host(DataConfig::default(), |host| {
        put(host, VAULT, 1);
        put(host, VAULT, 2);
        drain(host);
        crash(host);
        host.write(VAULT, Write::Put { key: 2, value: 9 }, false);
        drain(host);
        crash(host);
        undrain(host);
        assert_eq!(host.host.data.memory[VAULT], Rows::from([(1, 1), (2, 9)]));
    });
}

#[test]
fn secret_written_during_the_drain_is_exported_or_reported() {
    for is_refreshed in [true, false] {
        with_host(DataConfig::default(), |host| {
            put(host, VAULT, 1);
            drain(host);
            put(host, VAULT, 2);
            if is_refreshed {
                drain(host);
            }
            let data = &host.host.data;
            assert_eq!(
                data.records.carry().has_changed(data.vault_written_at),
                !is_refreshed
            );
            crash(host);
            assert_eq!(undrain(host), !is_refreshed);
            assert_eq!(host.host.data.memory[VAULT].contains_key(&2), is_refreshed);
        });
    }
}

#[test]
fn refused_export_is_named_and_its_loss_is_reported() {
    let config = DataConfig {
        can_export: false,
        ..DataConfig::default()
    };
    with_host(config, |host| {
        put(host, VAULT, 1);
        assert!(matches!(drain(host)[..], [RebootNote::NotExported(_)]));
        crash(host);
        assert!(undrain(host));
    });
}

#[test]
fn interrupted_export_fails() {
    with_host(DataConfig::default(), |host| {
        put(host, VAULT, 1);
        host.host.data.stalled_until_ms = u64::MAX;
        complete(procedure::export_for_reboot(host)).unwrap_err();
    });
}

#[test]
fn stop_needs_consent_only_for_secrets_that_cannot_be_exported() {
    for can_export in [true, false] {
        let config = DataConfig {
            can_export,
            ..DataConfig::default()
        };
        with_host(config, |host| {
            put(host, VAULT, 1);
            put(host, "keys", 1);
            let records = host.host.data.records.clone();
            let needed = check_stop(host, &[]);
            assert_eq!(needed, (!can_export).then_some(VAULT).as_slice());
            assert_eq!(check_stop(host, &needed), [""; 0]);
            assert_eq!(host.host.data.records, records);
            assert!(host.host.data.export.is_empty());
        });
    }
}

#[test]
fn stop_of_a_node_in_memory_needs_the_consent_of_its_restart() {
    with_host(DataConfig::default(), |host| {
        start_in_memory(host);
        put(host, "keys", 1);
        let needed = check_stop(host, &[]);
        assert_eq!(needed, ["keys", "timeseries"]);
        assert_eq!(check_stop(host, &needed[..1]), needed);
        assert_eq!(check_stop(host, &needed), [""; 0]);
        let restart = complete(procedure::rehearse(host, &update_to("new")));
        assert_eq!(needed_consent(restart), needed);
    });
}

#[test]
fn restore_of_a_backup_carries_the_secrets_or_needs_consent() {
    for can_export in [true, false] {
        let config = DataConfig {
            can_export,
            ..DataConfig::default()
        };
        with_host(config, |host| {
            put(host, VAULT, 1);
            put(host, "keys", 1);
            let target = update_to("new").target;
            let mut check = |accepted: &[String]| {
                let policy = DataPolicy::new(accepted, false).unwrap();
                needed_consent(complete(procedure::check_backup_restore(
                    host, &policy, target,
                )))
            };
            let needed = check(&[]);
            assert_eq!(needed, (!can_export).then_some(VAULT).as_slice());
            assert_eq!(check(&needed), [""; 0]);
            if can_export {
                drain(host);
                complete(procedure::abandon(host)).unwrap();
                crash(host);
                verify(host).unwrap();
                assert_eq!(host.host.data.memory[VAULT], Rows::from([(1, 1)]));
            }
        });
    }
}
