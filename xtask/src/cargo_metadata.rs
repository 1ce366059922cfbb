//! Uses `cargo metadata` to locate the workspace, the target directory and the source of
//! `librocksdb-sys`, so that no path is guessed.

use std::path::PathBuf;

use serde_json::Value;

use crate::shell::{Failure, capture_stdout, cargo, error_at};

/// The output of `cargo metadata`.
pub struct Metadata(Value);

/// Features of `librocksdb-sys` that do not affect RocksDB's sources or defines. They only control
/// how the bindings are generated, and how the unused zlib and bzip2 would be linked.
const SUPPORTED_FEATURES: [&str; 4] = ["bindgen-runtime", "bindgen-static", "default", "static"];

impl Metadata {
    /// Runs `cargo metadata`, which also downloads missing dependencies.
    pub fn load() -> Result<Self, Failure> {
        let text = capture_stdout(cargo().args(["metadata", "--locked", "--format-version", "1"]))?;
        serde_json::from_str(&text)
            .map(Self)
            .map_err(error_at("cargo metadata"))
    }

    /// Returns the path in `field`, which is `workspace_root` or `target_directory`.
    pub fn directory(&self, field: &str) -> Result<PathBuf, Failure> {
        Ok(PathBuf::from(text(&self.0, field)?))
    }

    /// Locates `librocksdb-sys`. Fails if it has a feature enabled that the cached build does not
    /// support.
    pub fn librocksdb_sys(&self) -> Result<PathBuf, Failure> {
        let name = "librocksdb-sys";
        let package = elements(&self.0, "/packages")
            .find(|package| package.get("name").is_some_and(|value| value == name))
            .ok_or_else(|| {
                Failure(format!(
                    "cargo metadata: no package {name}; has the workspace dropped it?"
                ))
            })?;
        let features = elements(&self.0, "/resolve/nodes")
            .filter(|node| node.get("id") == package.get("id"))
            .flat_map(|node| elements(node, "/features"))
            .filter_map(Value::as_str);
        if let Some(feature) = features
            .into_iter()
            .find(|feature| !SUPPORTED_FEATURES.contains(feature))
        {
            return Err(Failure(format!(
                "{name} has feature {feature}, which raft/rocksdb-build does not build: \
                 add its define and sources there"
            )));
        }
        let mut directory = PathBuf::from(text(package, "manifest_path")?);
        directory.pop();
        Ok(directory)
    }
}

fn elements<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> {
    value
        .pointer(pointer)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

fn text<'a>(value: &'a Value, field: &str) -> Result<&'a str, Failure> {
    let text = value.get(field).and_then(Value::as_str);
    text.ok_or_else(|| {
        Failure(format!(
            "cargo metadata: field {field} is missing or is not a string"
        ))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn metadata(features: &[&str]) -> Metadata {
        Metadata(json!({
            "packages": [
                {"name": "serde", "id": "a", "version": "1.0.0", "manifest_path": "/r/serde/Cargo.toml"},
                {"name": "librocksdb-sys", "id": "b", "version": "0.19.0+11.8.1", "manifest_path": "/r/lib/Cargo.toml"}
            ],
            "resolve": {"nodes": [{"id": "a", "features": ["std"]}, {"id": "b", "features": features}]},
            "target_directory": "/t"
        }))
    }

    #[test]
    fn crate_directory_comes_from_manifest_path() {
        let expected = PathBuf::from("/r/lib");
        let metadata = metadata(&["bindgen-runtime", "static"]);
        assert_eq!(metadata.librocksdb_sys().unwrap(), expected);
        assert_eq!(
            metadata.directory("target_directory").unwrap(),
            PathBuf::from("/t")
        );
    }

    #[test]
    fn unsupported_feature_is_named_in_the_error() {
        let failure = metadata(&["bindgen-runtime", "lz4"])
            .librocksdb_sys()
            .unwrap_err();
        assert!(failure.0.contains("lz4"), "{failure}");
    }

    #[test]
    fn a_missing_package_is_an_error() {
        assert!(Metadata(json!({"packages": []})).librocksdb_sys().is_err());
    }
}
