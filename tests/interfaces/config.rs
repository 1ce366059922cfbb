//! Describes the configuration format by checking which of the recorded settings the binary accepts.
//! The resulting `Manifest` maps each setting to its properties.
//!
//! Each key in `config.txt` is one or more TOML assignments, separated by `; `, that are added to a
//! minimal file. The property `parses` means that the keys and values are known, and `valid` that
//! the file also passes validation.

use std::process::Output;

use toml::{Table, Value};

use crate::host::command;
use crate::manifest::{Manifest, recorded_keys};

const MINIMAL: &str = r#"
node.name = "db1"
database.address = "http://127.0.0.1:9090"
database.install_path = "/opt/db/server"
"#;

pub fn manifest() -> Manifest {
    let mut manifest = Manifest::default();
    for settings in recorded_keys("config") {
        for property in probe(&settings) {
            manifest.add(&settings, property);
        }
    }
    manifest
}

/// Returns the properties of the settings, which is none if the binary cannot parse them.
fn probe(settings: &str) -> &'static [&'static str] {
    let output = show(settings);
    // `config show` prints the configuration if it parses, and succeeds only if it is also valid.
    match (output.stdout.is_empty(), output.status.success()) {
        (true, _) => &[],
        (false, false) => &["parses"],
        (false, true) => &["parses", "valid"],
    }
}

/// Runs `config show` on a minimal file with these settings added.
pub fn show(settings: &str) -> Output {
    let mut table: Table = MINIMAL.parse().unwrap();
    merge(
        &mut table,
        settings.replace("; ", "\n").parse().expect(settings),
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, table.to_string()).unwrap();
    let mut show = command();
    let output = show.args(["config", "show", "--config"]).arg(file.path());
    output.output().unwrap()
}

/// Merges `source` into `target` recursively. Values in `source` take precedence.
fn merge(target: &mut Table, source: Table) {
    for (key, value) in source {
        match (target.get_mut(&key), value) {
            (Some(Value::Table(target)), Value::Table(source)) => merge(target, source),
            (_, value) => drop(target.insert(key, value)),
        }
    }
}
