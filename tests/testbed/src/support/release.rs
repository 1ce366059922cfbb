//! Locates the reference node, and hashes releases.

use std::path::{Path, PathBuf};

/// Returns the path of the unmodified reference node in this test's target directory.
pub fn reference_node() -> PathBuf {
    let path = super::profile_directory().join("examples/reference-node");
    assert!(
        path.exists(),
        "{} is missing; build it with `cargo build --example reference-node`",
        path.display()
    );
    path
}

/// Returns the hex SHA-256 digest of a file.
pub fn digest_of(path: &Path) -> String {
    std::fs::File::open(path)
        .and_then(crate::process::digest)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}
