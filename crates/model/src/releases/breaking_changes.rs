//! The hard forks and changes of data format that a repository's releases declare.
//!
//! A declaration also binds a roll that skips its release. The declarations are read from the signed
//! targets file, at the latest when that file is packed for the log.

use std::collections::BTreeSet;
use std::fmt;

use semver::Version;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::repository::Metadata;

/// A release that is incompatible with the versions before it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BreakingChange {
    pub version: Version,
    pub kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Kind {
    HardFork,
    /// Declared by `back_up_data` or `irreversible`.
    DataFormat,
}

/// The flags that a roll lacks for the breaking changes that it crosses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingFlags {
    pub hard_fork: bool,
    pub back_up_data: bool,
}

/// Has the shape that the verifier parses, so that every file that it accepts is read here too.
#[derive(Deserialize)]
struct TargetsFile {
    signed: Value,
    #[serde(default, rename = "signatures")]
    _signatures: IgnoredAny,
}

/// Returns the breaking changes of `product`, oldest first. The files were verified before they were
/// stored.
///
/// A release counts even if it cannot be installed, for example because it is revoked, superseded
/// or a pre-release. Its successors still contain the change.
pub fn declared(metadata: &Metadata, product: &str) -> BTreeSet<BreakingChange> {
    if let Some(packed) = &metadata.packed_targets {
        return packed.breaking_changes.clone();
    }
    let files = metadata.files.iter();
    let files = files.filter(|(name, _)| is_targets_file(name));
    let files = files.filter_map(|(_, text)| serde_json::from_str::<TargetsFile>(text).ok());
    let mut changes = BTreeSet::new();
    for file in files {
        let targets = file.signed.get("targets").and_then(Value::as_object);
        let targets = targets.into_iter().flat_map(|targets| targets.values());
        for manifest in targets.filter_map(|target| target.get("custom")) {
            changes.extend(declared_by(manifest, product));
        }
    }
    changes
}

/// Matches `targets.json` and `VERSION.targets.json`.
pub fn is_targets_file(name: &str) -> bool {
    let prefix = name.strip_suffix("targets.json");
    prefix.is_some_and(|prefix| prefix.chars().all(|it| it.is_ascii_digit() || it == '.'))
}

/// Does not use `Manifest::read`, whose result depends on the fields that a build knows. Members of
/// different builds apply the same log and have to agree.
fn declared_by(manifest: &Value, product: &str) -> Vec<BreakingChange> {
    let text = |field: &str| manifest.get(field).and_then(Value::as_str);
    let is_set = |field: &str| manifest.get(field) == Some(&Value::Bool(true));
    let version = text("version").and_then(|version| Version::parse(version).ok());
    let Some(version) = version.filter(|_| text("product") == Some(product)) else {
        return Vec::new();
    };
    let kinds = [
        is_set("hard_fork").then_some(Kind::HardFork),
        (is_set("back_up_data") || is_set("irreversible")).then_some(Kind::DataFormat),
    ];
    let change = |kind| BreakingChange {
        version: version.clone(),
        kind,
    };
    kinds.into_iter().flatten().map(change).collect()
}

impl BreakingChange {
    /// Returns whether only one of the two versions contains this change. An unknown `running`
    /// version is assumed not to contain it.
    pub fn is_between(&self, running: Option<&Version>, target: &Version) -> bool {
        let contains = |version: &Version| version.cmp_precedence(&self.version).is_ge();
        running.is_some_and(contains) != contains(target)
    }
}

impl MissingFlags {
    /// Returns the flags that these changes require.
    pub fn of(changes: &[BreakingChange]) -> Self {
        let has = |kind| changes.iter().any(|change| change.kind == kind);
        Self {
            hard_fork: has(Kind::HardFork),
            back_up_data: has(Kind::DataFormat),
        }
    }
}

impl fmt::Display for BreakingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = &self.version;
        match self.kind {
            Kind::HardFork => write!(f, "{version} is a hard fork, which stops all nodes at once"),
            Kind::DataFormat => write!(f, "{version} changes the data format"),
        }
    }
}

impl fmt::Display for MissingFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = [
            self.hard_fork.then_some("--hard-fork"),
            self.back_up_data.then_some("--back-up-data"),
        ];
        f.write_str(&Vec::from_iter(flags.into_iter().flatten()).join(" "))
    }
}
