//! Loads the files that a released package wrote on a host with Aegis under PM2. A private type has
//! its test in a `released_files` module beside it. See `docs/internals/released-builds.md`.

use std::fs::File;
use std::io;
use std::path::Path;

use ruzstd::decoding::StreamingDecoder;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::storage::json_file;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/fixtures");
const COMMITS: [&str; 2] = ["033b9599", "c7cd51a9"];

/// Returns the path and text of each recorded file whose path ends in `suffix`. Panics if none does.
/// A path starts with the commit that wrote the file.
pub fn read(suffix: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for commit in COMMITS {
        let file = File::open(format!("{FIXTURES}/{commit}-host.tar.zst")).expect(commit);
        let mut archive = tar::Archive::new(StreamingDecoder::new(file).unwrap());
        for entry in archive.entries().unwrap() {
            let entry = entry.unwrap();
            let path = format!("{commit}/{}", entry.path().unwrap().display());
            if path.ends_with(suffix) {
                found.push((path, io::read_to_string(entry).unwrap()));
            }
        }
    }
    assert!(!found.is_empty(), "no fixture has {suffix}");
    found
}

/// Asserts that each such file loads as `T`, and that writing it again would keep every value.
pub fn assert_kept<T: Serialize + DeserializeOwned>(suffix: &str) {
    for (path, text) in read(suffix) {
        let loaded: T = json_file::parse(Path::new(&path), text.as_bytes()).unwrap();
        let mut stored: Map<String, Value> = serde_json::from_str(&text).unwrap();
        // `storage` adds the format number, and the ledger's checksum.
        stored.remove("format");
        stored.remove("sha256");
        let current = serde_json::to_value(loaded).unwrap();
        assert_contains(&current, &Value::Object(stored), &path);
    }
}

fn assert_contains(current: &Value, stored: &Value, path: &str) {
    match stored {
        Value::Object(fields) => {
            for (name, value) in fields {
                assert_contains(&current[name], value, &format!("{path}/{name}"));
            }
        }
        Value::Array(elements) => {
            for (index, value) in elements.iter().enumerate() {
                assert_contains(&current[index], value, &format!("{path}/{index}"));
            }
        }
        _ => assert_eq!(current, stored, "{path}"),
    }
}
