//! Tests that the plain-text exports of release 0.7.0 are encrypted, and stay readable.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use aegis_updates_host_os::{ExecutorLock, Install, json_file};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::migrate;
use crate::migration::StoredExport;
use crate::protection::secrets::stop_export::Stopped;

const READ_EXPORT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/runbooks/read_export.py"
);
const SECRET: &str = "hush-4711";
const FILES: [&str; 3] = ["carried.json", "stopped.json", "replaced-secrets.json"];

struct Host {
    root: TempDir,
    data_checks: PathBuf,
}

impl Host {
    /// Returns a host with every kind of export.
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        let data_checks = root.path().join("updater/data-checks");
        fs::create_dir_all(&data_checks).unwrap();
        let carried = json!({
            "secrets": { "card": SECRET },
            "shield": { "blocked": [], "allowed": [], "policy": null },
        });
        let carry = json!({ "export": { "secrets": 1, "has_settings": false } });
        let stopped = json!({ "carry": carry, "carried": carried });
        let replaced = json!({ "secrets": { "card": [SECRET] } });
        for (name, content) in FILES.iter().zip([carried, stopped, replaced]) {
            json_file::write(&data_checks.join(name), &content).unwrap();
        }
        Self { root, data_checks }
    }

    fn texts(&self) -> [String; 3] {
        FILES.map(|name| fs::read_to_string(self.data_checks.join(name)).unwrap())
    }

    /// Returns what the runbook's script prints.
    fn read_export(&self, name: &str) -> String {
        let mut command = Command::new("python3");
        command.arg(READ_EXPORT).arg(self.data_checks.join(name));
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Asserts that the daemon gets the secret from the two files that it imports.
    fn assert_importable(&self) {
        let carried = json_file::read::<StoredExport>(&self.data_checks.join(FILES[0]));
        let stopped = json_file::read::<Stopped<StoredExport>>(&self.data_checks.join(FILES[1]));
        let stopped = stopped.unwrap().unwrap();
        assert_eq!(stopped.carry.export().secrets, 1);
        for export in [carried.unwrap(), stopped.carried] {
            assert_eq!(export.unwrap().open().unwrap().secrets.0["card"], SECRET);
        }
    }

    fn assert_encrypted(&self) {
        for text in self.texts() {
            assert!(!text.contains(SECRET), "{text}");
        }
        self.assert_importable();
    }
}

#[test]
fn every_export_is_encrypted_once_and_stays_readable() {
    let host = Host::new();
    migrate(&host.data_checks).unwrap();
    host.assert_encrypted();
    let texts = host.texts();
    migrate(&host.data_checks).unwrap();
    assert_eq!(host.texts(), texts);
    let values = [json!(SECRET), json!(SECRET), json!([SECRET])];
    for (name, value) in FILES.iter().zip(values) {
        let printed: Value = serde_json::from_str(&host.read_export(name)).unwrap();
        assert_eq!(printed, json!({ "card": value }));
    }
}

/// A kill leaves the later files plain, and so does a stop unit that outlives its daemon.
#[test]
fn next_start_finishes_a_partial_conversion() {
    for (index, name) in FILES.iter().enumerate() {
        let host = Host::new();
        let plain = host.texts();
        migrate(&host.data_checks).unwrap();
        let unfinished = host.data_checks.join(format!(".{name}.writing"));
        fs::write(&unfinished, SECRET).unwrap();
        fs::write(host.data_checks.join(name), &plain[index]).unwrap();
        host.assert_importable();
        migrate(&host.data_checks).unwrap();
        host.assert_encrypted();
        assert!(!unfinished.exists());
    }
}

#[test]
fn export_stays_importable_if_it_cannot_be_converted() {
    let host = Host::new();
    let plain = host.texts();
    let lock = host.data_checks.with_file_name("executor.lock");
    let without_key_directory = Install::from(host.root.path().join("missing/database"));
    crate::migration::run(&host.data_checks, &lock, &without_key_directory).unwrap();
    let _running_daemon = ExecutorLock::try_acquire(&lock).unwrap();
    migrate(&host.data_checks).unwrap();
    assert_eq!(host.texts(), plain);
    host.assert_importable();
}

#[test]
fn edited_file_of_replaced_secrets_is_encrypted_whole() {
    let host = Host::new();
    let edited = format!("card was {SECRET}");
    fs::write(host.data_checks.join(FILES[2]), &edited).unwrap();
    migrate(&host.data_checks).unwrap();
    host.assert_encrypted();
    assert!(host.read_export(FILES[2]).contains(&edited));
}
