//! Test releases, identified by their digests. A release is an existing binary, or a variant of the
//! reference node created by `reference-node mint`.
//!
//! Executables are always written by child processes. If this process had one open for writing
//! while another thread forked, starting it would fail with "text file busy".

use std::fs::File;
use std::path::{Path, PathBuf};

use tokio::process::Command;

use super::error::Error;
use super::process;
use crate::support::programs::run_checked;
use crate::support::release::reference_node;

/// A database binary with its version and digest.
#[derive(Debug, Clone)]
pub struct Release {
    /// The version that plans give for it. A faulty release may report a different one.
    pub version: String,
    pub path: PathBuf,
    /// SHA-256 of the file, in hex.
    pub sha256: String,
}

/// The parameters of a reference node release.
#[derive(Debug, Clone, Default)]
pub struct Recipe {
    pub version: String,
    /// The fault to build in, in the syntax that `reference-node --help` lists.
    pub fault: Option<String>,
    /// The nodes on which the fault is active. Empty means all nodes.
    pub only_nodes: Vec<String>,
    /// Arbitrary text that gives otherwise identical releases different digests.
    pub salt: &'static str,
    /// The first start of a node at which the fault is active. Both 0 and 1 mean every start.
    pub from_start: u64,
}

impl Release {
    /// Hashes the existing binary at `path`.
    pub fn from_file(version: &str, path: &Path) -> Result<Self, Error> {
        let file = File::open(path).map_err(Error::io("open", path.display()))?;
        let sha256 = process::digest(file).map_err(Error::io("read", path.display()))?;
        Ok(Self {
            version: version.to_owned(),
            path: path.to_owned(),
            sha256,
        })
    }

    /// Returns the CLI arguments of `command` for this release at `url`, followed by `flags`.
    pub fn arguments<'a>(
        &'a self,
        command: &[&'a str],
        url: &'a str,
        flags: &[&'a str],
    ) -> Vec<&'a str> {
        let source = [&self.version, "--url", url, "--sha256", &self.sha256];
        [command, &source, flags].concat()
    }

    /// Returns the CLI arguments that roll this release out without a prompt.
    pub fn roll_arguments<'a>(&'a self, url: &'a str, flags: &[&'a str]) -> Vec<&'a str> {
        self.arguments(&["--yes", "roll"], url, flags)
    }

    /// Copies the binary to `out`, with its permissions.
    pub async fn copy(&self, out: &Path) -> Result<Self, Error> {
        let mut command = Command::new("cp");
        command.arg("--").arg(&self.path).arg(out);
        run(command, "copy").await?;
        Ok(Self {
            path: out.to_owned(),
            ..self.clone()
        })
    }
}

impl Recipe {
    /// Returns a recipe without a fault.
    pub fn healthy(version: &str) -> Self {
        Self {
            version: version.to_owned(),
            ..Self::default()
        }
    }

    pub fn faulty(version: &str, fault: &str) -> Self {
        Self {
            fault: Some(fault.to_owned()),
            ..Self::healthy(version)
        }
    }

    /// Writes the release's binary to `out` by running `reference-node mint`.
    pub async fn build(&self, reference_node: &Path, out: &Path) -> Result<Release, Error> {
        run(self.mint_command(reference_node, out), "mint").await?;
        Release::from_file(&self.version, out)
    }

    /// Like `build`, with the reference node of this test's build. Takes milliseconds.
    pub fn build_blocking(&self, out: &Path) -> Release {
        run_checked(self.mint_command(&reference_node(), out).as_std_mut());
        Release::from_file(&self.version, out).unwrap()
    }

    fn mint_command(&self, reference_node: &Path, out: &Path) -> Command {
        let mut command = Command::new(reference_node);
        command.args(["mint", "--version", &self.version, "--salt", self.salt]);
        command.args(["--from-start", &self.from_start.to_string()]);
        command.args(["--fault", self.fault.as_deref().unwrap_or("none")]);
        for node in &self.only_nodes {
            command.args(["--only-node", node]);
        }
        command.arg("--out").arg(out);
        command
    }
}

/// Runs `command` to completion. `action` is a verb for the error message.
async fn run(mut command: Command, action: &str) -> Result<(), Error> {
    let program = command.as_std().get_program().display().to_string();
    let output = command.output().await.map_err(Error::io("run", &program))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    Err(Error(format!(
        "{program} failed to {action}: {}",
        stderr_text.trim_end()
    )))
}

/// Returns the first 12 characters of a digest, which is enough to distinguish test releases.
pub fn short_digest(digest: &str) -> &str {
    digest.get(..12).unwrap_or(digest)
}
