//! Opens the files that each release wrote on a host with Aegis under PM2. See
//! `docs/internals/released-builds.md`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use aegis_updates_host_database::testing::Manifest;
use aegis_updates_host_managers::pm2::Evaluation;
use aegis_updates_host_managers::testing::{StopRequest, executable_of, was_overwritten};
use aegis_updates_host_os::{files, json_file};
use aegis_updates_node::host_machine::Ledger;
use aegis_updates_node::shared_binary::History;
use ruzstd::decoding::StreamingDecoder;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::migrate_twice;
use crate::protection::secrets::carried::Carried;
use crate::protection::secrets::encryption::Encrypted;
use crate::protection::secrets::names::Names;
use crate::protection::standby::record::Record;
use crate::protection::state::State;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/fixtures");

/// Checks a migrated file against the text that the release wrote.
type Check = fn(&Path, &str);

/// The end of each file's name, and its check.
const FILES: [(&str, Check); 12] = [
    ("/state.json", assert_kept::<State>),
    ("/carried.json", assert_encrypted),
    ("/standby.json", assert_kept::<Record>),
    ("/secret-names.json", assert_kept::<Names>),
    ("/ledger.json", assert_kept::<Ledger>),
    ("/shared-binary.json", assert_kept::<History>),
    ("/told-to-end.json", assert_kept::<StopRequest>),
    ("/.aegis-updates-copy.json", assert_kept::<Manifest>),
    (".ecosystem", assert_kept::<Evaluation>),
    ("/dump.pm2", assert_moved_node_is_recognized),
    // `tests/compat` loads the configuration files.
    (".toml", assert_unchanged),
    ("/ecosystem.config.js", assert_unchanged),
];

#[test]
fn every_stored_value_of_every_release_survives() {
    let mut checked = BTreeSet::new();
    for archive in files::entries(Path::new(FIXTURES)).unwrap() {
        let name = archive.file_name().unwrap().to_str().unwrap();
        let Some(commit) = name.strip_suffix("-host.tar.zst") else {
            continue;
        };
        let directory = tempfile::tempdir().unwrap();
        let stored = unpack(&archive, &directory.path().join(commit));
        for (path, _) in &stored {
            if path.ends_with("data-checks/state.json") {
                migrate_twice(files::parent(path));
            }
        }
        for (path, text) in &stored {
            let name = path.to_str().unwrap();
            let row = FILES.iter().find(|(suffix, _)| name.ends_with(suffix));
            let (suffix, check) = row.unwrap_or_else(|| panic!("`FILES` lacks {name}"));
            check(path, text);
            checked.insert(suffix);
        }
    }
    assert_eq!(checked.len(), FILES.len(), "only found {checked:?}");
}

/// Returns the path and text of each file.
fn unpack(archive: &Path, root: &Path) -> Vec<(PathBuf, String)> {
    let decoder = StreamingDecoder::new(File::open(archive).unwrap()).unwrap();
    let mut unpacked = Vec::new();
    for entry in tar::Archive::new(decoder).entries().unwrap() {
        let entry = entry.unwrap();
        if entry.header().entry_type().is_file() {
            let path = root.join(entry.path().unwrap());
            let text = std::io::read_to_string(entry).unwrap();
            fs::create_dir_all(files::parent(&path)).unwrap();
            fs::write(&path, &text).unwrap();
            unpacked.push((path, text));
        }
    }
    unpacked
}

/// Asserts that the file loads as `T`, and that writing it again would keep every stored value.
fn assert_kept<T: Serialize + DeserializeOwned>(path: &Path, text: &str) {
    let loaded: T = json_file::read(path).unwrap().unwrap();
    let mut stored: Map<String, Value> = serde_json::from_str(text).unwrap();
    // The writers add the format number, and the ledger's checksum.
    stored.remove("format");
    stored.remove("sha256");
    // Release 0.7.0 decides nothing by this flag, and writes it only for the releases before it.
    if let Some(Value::Object(carry)) = stored.get_mut("records").and_then(|it| it.get_mut("carry"))
    {
        carry.remove("is_followed");
    }
    assert_contains(&json!(loaded), &Value::Object(stored), path);
}

fn assert_encrypted(path: &Path, text: &str) {
    let export: Encrypted = json_file::read(path).unwrap().unwrap();
    let loaded: Carried = export.decrypt().unwrap();
    let mut stored: Map<String, Value> = serde_json::from_str(text).unwrap();
    stored.remove("format");
    assert_contains(&json!(loaded), &Value::Object(stored), path);
}

fn assert_contains(current: &Value, stored: &Value, path: &Path) {
    match stored {
        Value::Object(fields) => {
            for (name, value) in fields {
                assert_contains(&current[name], value, &path.join(name));
            }
        }
        Value::Array(elements) => {
            for (index, value) in elements.iter().enumerate() {
                assert_contains(&current[index], value, &path.join(index.to_string()));
            }
        }
        _ => assert_eq!(current, stored, "{}", path.display()),
    }
}

fn assert_unchanged(path: &Path, text: &str) {
    assert_eq!(fs::read_to_string(path).unwrap(), text);
}

fn assert_moved_node_is_recognized(path: &Path, text: &str) {
    let entries: Vec<Value> = serde_json::from_str(text).unwrap();
    let entry = entries.iter().find(|it| it["name"] == "aegis-axonml");
    let entry = entry.unwrap();
    let private_copy = Path::new("/opt/aegis-updates/axonml/aegis-server");
    assert_eq!(executable_of(entry), private_copy);
    let is_release_0_5 = path.iter().any(|part| part == "033b9599");
    assert_eq!(was_overwritten(entry), is_release_0_5, "{}", path.display());
}
