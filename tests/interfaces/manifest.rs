//! The recorded interfaces of all releases, and their comparison with the current build.
//!
//! A manifest has one line per item: `KEY | PROPERTY PROPERTY ...`. The current build must have every recorded key
//! with every recorded property. It may have more, except for new required inputs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

const SEPARATOR: &str = " | ";
/// Marks an input that the caller must provide.
const REQUIRED: &str = "required";

/// One kind of interface, such as the CLI. Maps each item's key to its properties.
#[derive(Debug, Default)]
pub struct Manifest(BTreeMap<String, BTreeSet<String>>);

/// Returns the property that states whether an input is required.
pub fn presence(required: bool) -> &'static str {
    if required { REQUIRED } else { "optional" }
}

impl Manifest {
    /// Returns the properties of an item, and adds the item if it is new.
    pub fn item(&mut self, key: &str) -> &mut BTreeSet<String> {
        self.0.entry(key.to_owned()).or_default()
    }

    pub fn add(&mut self, key: &str, property: impl ToString) {
        self.item(key).insert(property.to_string());
    }

    /// Adds the items and properties of `other`. An input that became optional then has both
    /// `required` and `optional`, and must stay optional.
    fn merge(&mut self, other: &Self) {
        for (key, properties) in &other.0 {
            self.item(key).extend(properties.iter().cloned());
        }
    }

    fn parse(text: &str) -> Self {
        let mut manifest = Self::default();
        for line in text.lines() {
            let (key, properties) = line.split_once(SEPARATOR).unwrap_or((line, ""));
            let properties = properties.split_whitespace().map(str::to_owned);
            manifest.item(key).extend(properties);
        }
        manifest
    }

    /// Lists everything in this manifest that `current` lacks, and the inputs that `current` newly requires.
    fn breaking_changes(&self, current: &Self) -> Vec<String> {
        let mut breaks = Vec::new();
        // Removed items and properties. An input may stop being required.
        for (key, properties) in &self.0 {
            let Some(current_properties) = current.0.get(key) else {
                breaks.push(key.clone());
                continue;
            };
            let lost = properties.iter().filter(|property| {
                *property != REQUIRED
                    && !current_properties
                        .iter()
                        .any(|other| satisfies(other, property))
            });
            breaks.extend(lost.map(|property| format!("{key}{SEPARATOR}{property}")));
        }
        // New required inputs. They break callers only if the enclosing command or object already
        // existed.
        for (key, properties) in &current.0 {
            let parent = key
                .rsplit_once([' ', '.'])
                .map(|(parent, _)| parent.trim_end());
            let parent_existed = parent.is_some_and(|parent| self.0.contains_key(parent));
            if parent_existed && properties.contains(REQUIRED) && !self.0.contains_key(key) {
                breaks.push(format!("{key} (new required input)"));
            }
        }
        breaks
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (key, properties) in &self.0 {
            let properties: Vec<_> = properties.iter().map(String::as_str).collect();
            if properties.is_empty() {
                writeln!(f, "{key}")?
            } else {
                writeln!(f, "{key}{SEPARATOR}{}", properties.join(" "))?
            }
        }
        Ok(())
    }
}

/// Returns whether a current property matches a recorded one. An observed JSON field is written as
/// `name:type`, or as `name:` if it was null. Null is compatible with any type.
fn satisfies(current: &str, recorded: &str) -> bool {
    let is_null_of = |null: &str, typed: &str| null.ends_with(':') && typed.starts_with(null);
    current == recorded || is_null_of(current, recorded) || is_null_of(recorded, current)
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/interfaces/released/{name}.txt"))
}

fn read(name: &str) -> Manifest {
    let text = std::fs::read_to_string(path(name)).expect(name);
    assert!(!text.is_empty(), "{name}.txt is empty");
    Manifest::parse(&text)
}

/// Returns the keys that any release has in the manifest `name`.
pub fn recorded_keys(name: &str) -> BTreeSet<String> {
    read(name).0.into_keys().collect()
}

/// Panics if the current build breaks a release.
pub fn assert_compatible(current: &[(&str, Manifest)]) {
    let mut failures = Vec::new();
    for (name, manifest) in current {
        let breaks = read(name).breaking_changes(manifest);
        failures.extend(breaks.iter().map(|item| format!("{name}: {item}")));
    }
    assert!(
        failures.is_empty(),
        "these released items are missing or incompatible (see docs/reference/stability.md):\n{}",
        failures.join("\n")
    );
}

/// Merges the current build into the recorded manifests.
///
/// Panics without writing if the build breaks a release, because a new required input would no
/// longer count as new once it is merged.
pub fn record(current: &[(&str, Manifest)]) {
    assert_compatible(current);
    for (name, manifest) in current {
        let mut recorded = read(name);
        recorded.merge(manifest);
        std::fs::write(path(name), recorded.to_string()).unwrap();
    }
}

#[test]
fn comparison_reports_removals_and_new_requirements_but_not_additions() {
    let released =
        Manifest::parse("run\nrun --a | optional =x\nrun --b | required\nout | id:string at:");
    let breaks = |current| released.breaking_changes(&Manifest::parse(current));
    let extended = "run\nrun --a | optional =x =y\nrun --b | optional\nrun --c | optional\n\
                    new\nnew --d | required\nout | id: at:number more:bool";
    assert_eq!(breaks(extended), [""; 0]);
    assert_eq!(
        breaks("run\nrun --a | required\nrun --c | required\nout | id:number at:"),
        [
            "out | id:string",
            "run --a | =x",
            "run --a | optional",
            "run --b",
            "run --c (new required input)",
        ]
    );
}

#[test]
fn merged_manifest_keeps_the_checks_of_each_release() {
    let older = "run\nrun --a | required\nout | at: id:string";
    let newer = "run\nrun --a | optional\nout | at:number id:\nnew";
    let mut merged = Manifest::parse(older);
    merged.merge(&Manifest::parse(newer));
    let breaks = |current| merged.breaking_changes(&Manifest::parse(current));
    assert_eq!(breaks(newer), [""; 0]);
    assert_eq!(
        breaks("run\nrun --a | required\nout | at:string id:number\nnew\nnew --b | required"),
        [
            "out | at:number",
            "out | id:string",
            "run --a | optional",
            "new --b (new required input)",
        ]
    );
}
