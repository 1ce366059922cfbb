//! Lists names that scripts may depend on, for comparison with the previous release. These are string
//! literals, such as the codes that say why a plan is waiting, and the event types of the journal.
//!
//! No API document lists them all and no test run produces them all, so they are taken from the
//! source.

use std::path::Path;

use aegis_updates_cluster::journal::fact::Fact;

use crate::manifest::{Manifest, recorded_keys};

/// Returns the recorded names that still occur as string literals in the product's source.
///
/// The last word of each key in `names.txt` is the literal. The search does not depend on file or type names.
pub fn literals() -> Manifest {
    let mut directories = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let workspace = directories.find(|directory| directory.join("Cargo.lock").exists());
    let mut source = String::new();
    read_product_source(workspace.unwrap(), &mut source);
    let mut manifest = Manifest::default();
    for key in recorded_keys("names") {
        let literal = key.rsplit(' ').next().unwrap();
        if source.contains(&format!("\"{literal}\"")) {
            manifest.item(&key);
        }
    }
    manifest
}

/// Appends every Rust file under `directory` to `source`, except tests, examples and tooling.
fn read_product_source(directory: &Path, source: &mut String) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_string_lossy();
        if stem.starts_with('.') || ["examples", "target", "tests", "xtask"].contains(&&*stem) {
            continue;
        }
        if path.is_dir() {
            read_product_source(&path, source);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).unwrap();
            source.extend(text.split("#[cfg(test)]\nmod tests {").next());
        }
    }
}

/// Returns the name of every journal fact (event type). Serde lists them when it rejects an unknown
/// one.
pub fn journal_facts() -> Manifest {
    let error = serde_json::from_str::<Fact>(r#"{"fact": "?"}"#).unwrap_err();
    let mut manifest = Manifest::default();
    // The error reads: unknown variant `?`, expected one of `a`, `b`. Take each quoted name after
    // the first.
    for name in error.to_string().split('`').skip(3).step_by(2) {
        manifest.item(name);
    }
    manifest
}
