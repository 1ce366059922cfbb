//! Opens the forms that no fixture has. They follow the types of commits d02c4980 (0.1.0),
//! 9b674a50 (0.2.0) and 3a508208 (0.7.0).

use std::fs;
use std::path::PathBuf;

use aegis_updates_host_managers::testing::StopRequest;
use aegis_updates_host_os::{ExecutorLock, json_file};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{migrate, migrate_twice, revision};
use crate::protection::state::{self, State};

/// A daemon's data directory with a `state.json`.
struct Host {
    root: TempDir,
    data_checks: PathBuf,
}

impl Host {
    fn with(file: impl ToString) -> Self {
        let root = tempfile::tempdir().unwrap();
        let data_checks = root.path().join("data-checks");
        fs::create_dir(&data_checks).unwrap();
        fs::write(data_checks.join(state::FILE), file.to_string()).unwrap();
        Self { root, data_checks }
    }

    fn migrated(&self) -> State {
        migrate_twice(&self.data_checks);
        let state = json_file::read(&self.data_checks.join(state::FILE));
        state.unwrap().unwrap()
    }

    fn assert_fails_without_a_change(&self) {
        let before = revision(&self.data_checks);
        migrate(&self.data_checks).unwrap_err();
        assert_eq!(revision(&self.data_checks), before);
    }
}

fn binary(name: &str) -> Digest {
    Digest::of(name.as_bytes())
}

fn task(target: &str, is_rollback: bool) -> Value {
    json!({
        "generation": { "incarnation": 1, "number": 2 },
        "target": binary(target), "is_rollback": is_rollback, "needs_no_copy": false, "is_quiesced": false,
        "policy": {}, "start_timeout": "1s", "stop_timeout": "1s"
    })
}

fn baseline(name: &str) -> Value {
    let launch = json!({
        "arguments": ["-d", name], "environment": {}, "working_dir": "/", "owner": null, "limits": {}
    });
    json!({
        "binary": binary(name), "launch": launch, "busy": [], "replicates": true,
        "inventory": { "keys": { "Exact": { "keys": 7 } }, "graph": { "Unknown": "timed out" } }
    })
}

fn unfinished_restore() -> Value {
    json!({ "whole_restore": { "binary": binary("old"), "copy": "c-1", "has_begun": true } })
}

#[test]
fn restart_with_baselines_is_still_verified() {
    for (is_started, files_done, last_binary) in [
        (false, false, "old"),
        (false, true, "old"),
        (true, false, "failed"),
        (true, true, "new"),
    ] {
        let listener =
            json!({ "database": "127.0.0.1:9090", "bind": "0.0.0.0", "peers": ["192.0.2.1"] });
        let file = json!({
            "last_known": baseline("failed"), "copies": [baseline("first")], "notes": ["restored keys"],
            "hold": { "listener": listener, "row_gaps": {} },
            "restart": {
                "task": task("new", false), "baseline": baseline("old"), "is_exact": true, "restore": [],
                "files_done": files_done, "is_started": is_started
            }
        });
        let state = Host::with(file).migrated();
        for name in ["first", "failed", "old"] {
            let launch = state.launch_of(binary(name)).unwrap();
            assert_eq!(launch.arguments, ["-d", name]);
        }
        let restart = state.records.restart().unwrap();
        let (reading, fence) = restart.origin().reading.as_ref().unwrap();
        assert_eq!((reading.total("keys"), reading.models.len()), (Some(7), 1));
        assert_eq!((restart.last_binary(), fence), (binary(last_binary), &None));
        assert_eq!(state.records.has_started(), is_started);
        assert!(state.replicates);
        assert_eq!(state.restart_coverage.unwrap().listener.peers.len(), 1);
    }
}

#[test]
fn baseline_without_a_restart_becomes_the_last_reading() {
    let file = json!({ "last_known": baseline("old"), "restart": null, "copies": [], "hold": null, "notes": [] });
    let records = Host::with(file).migrated().records;
    assert_eq!(records.writer(), Some(binary("old")));
    assert_eq!(records.last_reading().unwrap().total("keys"), Some(7));
    assert_eq!(records.restart(), None);
}

#[test]
fn whole_restore_that_has_begun_blocks_every_start() {
    for has_begun in [true, false] {
        let mut file = unfinished_restore();
        file["whole_restore"]["has_begun"] = json!(has_begun);
        let records = Host::with(file).migrated().records;
        assert_eq!(records.delays_start_of(binary("new")), has_begun);
        assert_eq!(records.needs(&CopyId::numbered(1)), has_begun);
    }
}

#[test]
fn restore_of_a_previous_attempt_does_not_count_as_that_of_the_backup() {
    // A restart without restores is half restored. One with a restore has the backup in place.
    for (origin_copy, restores) in [(json!(["c-1", null]), 0), (Value::Null, 1)] {
        let restart = json!({
            "origin": { "binary": binary("old"), "reading": null, "copy": origin_copy },
            "task": task("old", true), "pending": null, "started": binary("old"), "start_fence": null,
            "restores": [{ "copy": "c-1", "models": null, "expected": null }], "unfinished": [],
            "is_unchecked": true, "missing": [], "suspect": [], "accepted": [], "saved": [], "findings": []
        });
        let state = Host::with(json!({ "records": { "restart": restart } })).migrated();
        assert_eq!(state.records.restart().unwrap().restores().len(), restores);
    }
}

#[test]
fn stop_record_with_only_a_process_loads() {
    let stored = json!({ "pid": 400, "start_ticks": 7 });
    let loaded: StopRequest = serde_json::from_value(stored).unwrap();
    let expected = json!({ "pid": 400, "start_ticks": 7, "deadline_ms": 0, "unconfirmed": null });
    assert_eq!(json!(loaded), expected);
}

#[test]
fn failed_or_interrupted_write_is_repeated() {
    let host = Host::with(unfinished_restore());
    let temporary = host.data_checks.join(".state.json.writing");
    fs::create_dir(&temporary).unwrap();
    host.assert_fails_without_a_change();
    fs::remove_dir(&temporary).unwrap();
    fs::write(&temporary, r#"{"records":{"#).unwrap();
    assert!(host.migrated().records.needs(&CopyId::numbered(1)));
    assert!(!temporary.exists());
}

#[test]
fn file_of_a_running_daemon_is_not_converted() {
    let host = Host::with(unfinished_restore());
    let _lock = ExecutorLock::try_acquire(&host.root.path().join("executor.lock")).unwrap();
    host.assert_fails_without_a_change();
}

#[test]
fn invalid_old_form_is_not_dropped() {
    Host::with(json!({ "whole_restore": { "has_begun": true } })).assert_fails_without_a_change();
}

#[test]
fn current_damaged_or_missing_file_is_left_alone() {
    let current = json!(State::default()).to_string();
    for text in [&current, "{", "[]", r#"{"records":{"restart":1}}"#] {
        let host = Host::with(text);
        let _lock = ExecutorLock::try_acquire(&host.root.path().join("executor.lock")).unwrap();
        let before = revision(&host.data_checks);
        migrate(&host.data_checks).unwrap();
        assert_eq!(revision(&host.data_checks), before);
        migrate(&host.root.path().join("missing")).unwrap();
    }
}

#[test]
fn unreported_losses_of_every_check_reach_the_outbox() {
    let lost = |model| json!({ "model": model, "records": null, "cause": "restart" });
    let crash_watch = json!({
        "copy": "c-1", "in_copy": ["keys"], "is_copy_unusable": false, "held": { "models": {} },
        "held_at_unix_ms": 1, "run": null, "has_crashed": true,
        "findings": ["UnsavedExit", { "Lost": lost("keys") }]
    });
    let host = Host::with(json!({ "records": {
        "crash_watch": crash_watch,
        "replacement": { "overwritten": [lost("documents")] },
        "carry": { "lost": ["vault"] }
    } }));
    let delivery = host.migrated().records.delivery(true);
    assert_eq!(json!(delivery.findings), crash_watch["findings"]);
    let losses = json!([lost("vault"), lost("documents")]);
    assert_eq!(json!(delivery.losses), losses);
}
