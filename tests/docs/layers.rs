//! Checks the boundaries inside crates that ARCHITECTURE.md describes, and that Cargo cannot enforce.

use std::collections::BTreeMap;
use std::path::Path;

/// Returns whether a path outside the comments goes through `module`.
fn uses(source: &str, module: &str) -> bool {
    let segment = format!("{module}::");
    let is_in_name = |it: char| it.is_alphanumeric() || it == '_';
    let mut code = source.lines().filter(|it| !it.trim().starts_with("//"));
    code.any(|line| {
        line.match_indices(&segment)
            .any(|(start, _)| !line[..start].ends_with(is_in_name))
    })
}

fn files_that_use(path: &Path, module: &str) -> Vec<String> {
    // These tests check each decision together with its advice.
    if path.ends_with("cluster/src/decision/tests") {
        return Vec::new();
    }
    if path.is_dir() {
        let entries = path.read_dir().unwrap();
        return entries
            .flat_map(|entry| files_that_use(&entry.unwrap().path(), module))
            .collect();
    }
    let is_used = uses(&crate::read(path), module);
    Vec::from_iter(is_used.then(|| path.display().to_string()))
}

#[test]
fn only_whole_module_names_in_code_count() {
    assert!(uses("use crate::binary::install;", "binary"));
    assert!(uses("    binary::install();", "binary"));
    assert!(!uses("use crate::shared_binary::Sharer;", "binary"));
    assert!(!uses("    /// See `binary::install`.", "binary"));
}

#[test]
fn lower_layers_do_not_import_higher_ones() {
    let daemon = ["protection", "executor", "agent"];
    for (directory, forbidden) in [
        ("crates/host/src/helper", &daemon[..]),
        ("crates/host/src/protection", &["agent"]),
        ("crates/node/src/data", &["host_machine"]),
        ("crates/cluster/src/decision", &["advice"]),
        ("crates/cluster/src/state_machine", &["advice"]),
        ("crates/model/src/plans", &["data"]),
    ] {
        for module in forbidden {
            let files = files_that_use(&crate::root().join(directory), module);
            assert!(files.is_empty(), "{files:?} must not use `{module}`");
        }
    }
}

/// Each layer of `data`, with the names under which `data` exports its modules.
const DATA_LAYERS: [&[&str]; 4] = [
    &["records"],
    &[
        "evidence",
        "data::outage",
        "data::replication",
        "data::row_gaps",
    ],
    &["decision", "crate::data::fence"],
    &["procedure", "data::host"],
];

#[test]
fn data_layers_import_in_one_direction() {
    let data = crate::root().join("crates/node/src/data");
    // Only `mod.rs` is outside the layers.
    assert_eq!(data.read_dir().unwrap().count(), DATA_LAYERS.len() + 1);
    for (index, layer) in DATA_LAYERS.iter().enumerate() {
        for module in DATA_LAYERS[index + 1..].concat() {
            let files = files_that_use(&data.join(layer[0]), module);
            assert!(files.is_empty(), "{files:?} must not use `{module}`");
        }
    }
}

#[test]
fn files_of_a_data_layer_form_no_cycle() {
    let layers = DATA_LAYERS.map(|layer| format!("crates/node/src/data/{}", layer[0]));
    for layer in layers
        .iter()
        .map(String::as_str)
        .chain(["crates/model/src/data"])
    {
        let directory = crate::root().join(layer);
        let mut sources = BTreeMap::new();
        for path in directory.read_dir().unwrap().map(|it| it.unwrap().path()) {
            if path.is_file() {
                let name = path.file_stem().unwrap().display().to_string();
                sources.insert(name, crate::read(&path));
            }
        }
        while !sources.is_empty() {
            let names = Vec::from_iter(sources.keys().map(|name| format!("super::{name}")));
            sources.retain(|_, source| names.iter().any(|name| uses(source, name)));
            assert!(sources.len() < names.len(), "a cycle among {names:?}");
        }
    }
}
