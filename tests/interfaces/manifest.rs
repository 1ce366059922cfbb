//! A manifest lists the items of one kind of interface, with one line for each:
//! `KEY | PROPERTY PROPERTY ...`. The files in `released/` describe the previous release.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

pub const SEPARATOR: &str = " | ";
/// Marks an input that the caller must provide.
pub const REQUIRED: &str = "required";

/// One kind of interface, such as the CLI. Maps each item's key to its properties.
#[derive(Debug, Default)]
pub struct Manifest(pub BTreeMap<String, BTreeSet<String>>);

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

    pub fn parse(text: &str) -> Self {
        let mut manifest = Self::default();
        for line in text.lines() {
            let (key, properties) = line.split_once(SEPARATOR).unwrap_or((line, ""));
            let properties = properties.split_whitespace().map(str::to_owned);
            manifest.item(key).extend(properties);
        }
        manifest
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

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/interfaces/released/{name}.txt"))
}

/// Returns the previous release's manifest of this kind.
pub fn recorded(kind: &str) -> Manifest {
    let text = std::fs::read_to_string(path(kind)).expect(kind);
    assert!(!text.is_empty(), "{kind}.txt is empty");
    Manifest::parse(&text)
}

pub fn recorded_keys(kind: &str) -> BTreeSet<String> {
    recorded(kind).0.into_keys().collect()
}

/// Returns the version of the release that the manifests describe.
pub fn recorded_version() -> String {
    let text = std::fs::read_to_string(path("version")).unwrap();
    text.trim().to_owned()
}

/// Replaces the recorded manifests with those of this build.
pub fn record(current: &[(&str, Manifest)]) {
    for (kind, manifest) in current {
        std::fs::write(path(kind), manifest.to_string()).unwrap();
    }
    std::fs::write(path("version"), concat!(env!("CARGO_PKG_VERSION"), "\n")).unwrap();
}
