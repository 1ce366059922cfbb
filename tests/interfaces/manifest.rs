//! The recorded interface of a release, and its comparison with the current build.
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

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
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

pub fn released_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interfaces/released")
}

/// Returns the directory of each recorded release. It is named for the release's commit.
fn releases() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(released_directory()).expect("the manifests exist");
    let mut releases: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    releases.sort();
    releases
}

/// Reads one of a release's files. Returns an empty string if the release has no such file, for
/// example because it had no metrics.
fn read(release: &Path, name: &str) -> String {
    std::fs::read_to_string(release.join(format!("{name}.txt"))).unwrap_or_default()
}

/// Returns the keys that any release has in the manifest `name`.
pub fn recorded_keys(name: &str) -> BTreeSet<String> {
    let keys = |release: PathBuf| Manifest::parse(&read(&release, name)).0.into_keys();
    releases().into_iter().flat_map(keys).collect()
}

/// Panics if the current build breaks a release, unless that release's `exceptions.txt` lists the break.
pub fn assert_compatible(current: &[(&str, Manifest)]) {
    let mut failures = Vec::new();
    for (name, manifest) in current {
        assert!(!recorded_keys(name).is_empty(), "no release has {name}.txt");
        for release in releases() {
            let exceptions = read(&release, "exceptions");
            let commit = release.file_name().unwrap().display();
            for item in Manifest::parse(&read(&release, name)).breaking_changes(manifest) {
                let item = format!("{name}: {item}");
                if !exceptions.lines().any(|pattern| matches(pattern, &item)) {
                    failures.push(format!("{commit} {item}"));
                }
            }
        }
    }
    assert!(
        failures.is_empty(),
        "these released items are missing or incompatible (see docs/reference/stability.md):\n{}",
        failures.join("\n")
    );
}

/// Matches the whole text. `%` in the pattern stands for any characters.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('%') else {
        return pattern == text;
    };
    text.strip_prefix(prefix).is_some_and(|text| {
        (0..=text.len()).any(|offset| text.get(offset..).is_some_and(|tail| matches(rest, tail)))
    })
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
