//! Checks the boundaries inside crates that ARCHITECTURE.md describes, and that Cargo cannot enforce.

use std::collections::{BTreeMap, BTreeSet};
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
        "data::level_tables",
        "data::missed_writes",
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

/// A module's path inside its crate. The crate's root is empty.
type Module = Vec<String>;

/// Returns the paths in the code above the unit tests, with `a::{b, c}` expanded to `a::b` and `a::c`.
fn paths(source: &str) -> Vec<String> {
    let code = source.lines().take_while(|it| *it != "mod tests {");
    let code = code.filter(|it| !it.trim().starts_with("//"));
    let mut paths = Vec::new();
    let mut path = String::new();
    // The prefix of each open group.
    let mut groups = Vec::new();
    for character in code.flat_map(|line| line.chars().chain(['\n'])) {
        let is_in_path = character.is_alphanumeric() || "_:*".contains(character);
        if character == '{' && path.ends_with("::") {
            groups.push(path.clone());
        } else if let Some(prefix) = groups.last()
            && ",}".contains(character)
        {
            if !path.trim_end().ends_with("::") {
                paths.push(path);
            }
            path = prefix.clone();
            if character == '}' {
                groups.pop();
            }
            if groups.is_empty() {
                path.clear();
            }
        } else if is_in_path || !groups.is_empty() {
            path.push(character);
        } else {
            paths.push(std::mem::take(&mut path));
        }
    }
    paths.retain(|it| it.contains("::"));
    paths
}

/// Returns the module that `path` leads to from `origin`. A path into another crate returns `origin`.
fn resolve(path: &str, origin: &Module, sources: &BTreeMap<Module, String>) -> Module {
    let mut module = origin.clone();
    // The first word of a segment omits a rename with `as`.
    let segments = path.split("::");
    for segment in segments.filter_map(|it| it.split_whitespace().next()) {
        match segment {
            "crate" => module.clear(),
            "self" => {}
            "super" => module.truncate(module.len() - 1),
            name => {
                module.push(name.to_owned());
                if !sources.contains_key(&module) {
                    module.pop();
                    break;
                }
            }
        }
    }
    module
}

fn read_modules(directory: &Path, parent: &[String], sources: &mut BTreeMap<Module, String>) {
    for path in directory.read_dir().unwrap().map(|it| it.unwrap().path()) {
        let name = path.file_stem().unwrap().display().to_string();
        let mut module = parent.to_vec();
        if name != "mod" && name != "lib" {
            module.push(name);
        }
        if path.is_dir() {
            read_modules(&path, &module, sources);
        } else {
            sources.insert(module, crate::read(&path));
        }
    }
}

/// Returns each module of the `cli` crate, with the other modules that it imports.
fn cli_imports() -> BTreeMap<Module, BTreeSet<Module>> {
    let mut sources = BTreeMap::new();
    read_modules(&crate::root().join("crates/cli/src"), &[], &mut sources);
    let mut imports = BTreeMap::new();
    for (module, source) in &sources {
        let targets = paths(source).into_iter();
        let targets = targets.map(|path| resolve(&path, module, &sources));
        imports.insert(module.clone(), targets.filter(|it| it != module).collect());
    }
    imports
}

#[test]
fn paths_include_groups_and_inline_paths() {
    let source = "use super::{a, b::{self, C},};\n// d::e\npub(super) fn f() { crate::g::h() }";
    let found = Vec::from_iter(paths(source).iter().map(|it| it.replace(' ', "")));
    assert_eq!(
        found,
        ["super::a", "super::b::self", "super::b::C", "crate::g::h"]
    );
}

#[test]
fn cli_commands_form_no_cycle() {
    let mut imports = cli_imports();
    imports.retain(|module, _| module.first().is_some_and(|it| it == "commands"));
    assert!(
        imports
            .values()
            .flatten()
            .any(|it| imports.contains_key(it))
    );
    while !imports.is_empty() {
        let remaining = BTreeSet::from_iter(imports.keys().cloned());
        imports.retain(|_, targets| !targets.is_disjoint(&remaining));
        assert!(
            imports.len() < remaining.len(),
            "a cycle among {remaining:?}"
        );
    }
}

#[test]
fn shared_cli_modules_do_not_import_commands() {
    // These modules and the crate's root assemble the command line from the commands.
    let upper = ["commands", "args", "parse", "help"];
    let is_upper = |module: &Module| module.first().is_none_or(|it| upper.contains(&it.as_str()));
    for (module, targets) in cli_imports().iter().filter(|(it, _)| !is_upper(it)) {
        let forbidden = Vec::from_iter(targets.iter().filter(|it| is_upper(it)));
        assert!(
            forbidden.is_empty(),
            "{module:?} must not use {forbidden:?}"
        );
    }
}
