//! Creates releases of the reference node with `reference-node mint`, which takes milliseconds.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A reference node binary with its version and digest.
#[derive(Debug, Clone)]
pub struct Release {
    pub version: String,
    pub path: PathBuf,
    /// SHA-256 of the file, in hex.
    pub sha256: String,
}

/// The parameters of a release. `fault` uses the syntax that `reference-node --help` lists.
#[derive(Debug, Clone, Default)]
pub struct Recipe<'a> {
    pub version: &'a str,
    pub fault: Option<&'a str>,
    /// Arbitrary text that gives otherwise identical releases different digests.
    pub salt: &'a str,
    /// The nodes on which the fault is active. Empty means all nodes.
    pub only_nodes: &'a [&'a str],
    /// The first start of a node at which the fault is active. Both 0 and 1 mean every start.
    pub from_start: u64,
}

impl<'a> Recipe<'a> {
    pub fn healthy(version: &'a str) -> Self {
        Self {
            version,
            ..Self::default()
        }
    }

    pub fn faulty(version: &'a str, fault: &'a str) -> Self {
        Self {
            version,
            fault: Some(fault),
            ..Self::default()
        }
    }

    /// Writes the release's binary to `out` from a child process. If this process had the file open
    /// for writing while another thread forked, starting it would fail with "text file busy".
    pub fn build(&self, out: &Path) -> Release {
        let mut command = Command::new(reference_node());
        command
            .arg("mint")
            .args(["--version", self.version, "--salt", self.salt]);
        command.args(["--fault", self.fault.unwrap_or("none")]);
        command
            .args(["--from-start", &self.from_start.to_string()])
            .arg("--out")
            .arg(out);
        for node in self.only_nodes {
            command.args(["--only-node", node]);
        }
        let output = command.output().expect("the reference node can be run");
        assert!(
            output.status.success(),
            "minting failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Release {
            version: self.version.to_owned(),
            path: out.to_owned(),
            sha256: digest_of(out),
        }
    }
}

/// Returns the path of the unmodified reference node in this test's target directory.
pub fn reference_node() -> PathBuf {
    let test_binary = std::env::current_exe().expect("a test knows its own executable");
    // target/<profile>/deps/<test>-<hash> → target/<profile>/examples/reference-node
    let profile = test_binary
        .parent()
        .and_then(Path::parent)
        .expect("the test binary is in target/PROFILE/deps");
    let path = profile.join("examples/reference-node");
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
