//! Checks the boundaries inside crates that ARCHITECTURE.md describes, and that Cargo cannot enforce.

use std::path::Path;

fn files_that_use(path: &Path, module: &str) -> Vec<String> {
    if path.is_dir() {
        let entries = path.read_dir().unwrap();
        return entries
            .flat_map(|entry| files_that_use(&entry.unwrap().path(), module))
            .collect();
    }
    let is_used = crate::read(path).contains(&format!("{module}::"));
    Vec::from_iter(is_used.then(|| path.display().to_string()))
}

#[test]
fn lower_layers_do_not_import_higher_ones() {
    let daemon = ["protection", "executor", "agent"];
    for (directory, forbidden) in [
        ("crates/host/src/helper", &daemon[..]),
        ("crates/host/src/adapter", &daemon),
        ("crates/host/src/copies", &daemon),
        ("crates/core/src/data", &["host_machine"]),
    ] {
        for module in forbidden {
            let files = files_that_use(&crate::root().join(directory), module);
            assert!(files.is_empty(), "{files:?} must not use `{module}`");
        }
    }
}
