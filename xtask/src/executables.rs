//! Where the test executables of the workspace are, for verbs that run one of them with variables of their own.

use std::path::PathBuf;
use std::process::Command;

use crate::setup::{FEATURES, Ready};
use crate::step::{Failure, at, run};

/// How the executables are compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    /// As daily work and the tests are: what they compiled is used.
    Daily,
    /// Optimised, assertions kept: worth its minutes before a long run.
    Optimised,
    /// As a release is, for measuring.
    Released,
}

/// These still check themselves in an optimised build. All others are those of a release, which may be there already.
const CHECKED: [&str; 4] = [
    "aegis-updates",
    "aegis-updates-raft",
    "aegis-updates-testbed",
    "openraft",
];
const CHECKS: [&str; 3] = [
    "debug-assertions=true",
    "overflow-checks=true",
    "opt-level=2",
];

impl Build {
    /// What cargo is told besides.
    fn settings(self) -> Vec<String> {
        let packages = match self {
            Self::Daily | Self::Released => &[][..],
            Self::Optimised => &CHECKED,
        };
        let each = packages.iter().flat_map(|package| {
            CHECKS.map(|check| format!("--config=profile.release.package.{package}.{check}"))
        });
        each.collect()
    }
}

/// The path of a test executable of the package, built if need be.
pub fn built(ready: &Ready, name: &str, how: Build) -> Result<PathBuf, Failure> {
    // Tests start the programs and the examples, and `test` makes only tests of the latter.
    let mut started = ready.cargo();
    started.args(["build", "--workspace", "--bins", "--examples"]);
    let mut build = ready.cargo();
    build
        .args(["test", "--workspace", "--no-run"])
        .args(["--message-format", "json-render-diagnostics"]);
    match how {
        Build::Daily => build.arg("--all-targets"),
        Build::Optimised | Build::Released => {
            started.arg("--release");
            build.args(["--release", "--test", name])
        }
    };
    for command in [&mut started, &mut build] {
        command.args(FEATURES).args(how.settings());
    }
    if how != Build::Released {
        run(&mut started)?;
    }
    of(&mut build, name)
}

/// One that starts no program, in a directory where nothing else is built yet.
pub fn built_alone(ready: &Ready, name: &str) -> Result<PathBuf, Failure> {
    let mut build = ready.cargo();
    build
        .args(["test", "--workspace", "--no-run", "--test", name])
        .args(["--message-format", "json-render-diagnostics"])
        .args(FEATURES);
    of(&mut build, name)
}

/// How much the seeds of a replay are to cost: many are worth a longer compilation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seeds {
    Few,
    Many,
}

/// The test executable whose runs can be replayed. It wants tokio's seeded scheduler, and so all that stands on tokio
/// compiled apart: in a directory of its own, or each build would undo the other.
pub fn replayed(ready: &Ready, seeds: Seeds) -> Result<PathBuf, Failure> {
    let mut build = ready.cargo();
    build
        .args(["test", "--package", "aegis-updates", "--test", REPLAY])
        .args(["--features", "testing,replay", "--no-run"])
        .args(["--message-format", "json-render-diagnostics"])
        .arg("--target-dir")
        .arg(ready.target_directory().join(REPLAY))
        .env("RUSTFLAGS", "--cfg tokio_unstable");
    if seeds == Seeds::Many {
        for package in ["aegis-updates", "aegis-updates-raft"] {
            let level = format!("profile.dev.package.{package}.opt-level=1");
            build.args(["--config", &level]);
        }
    }
    of(&mut build, REPLAY)
}

const REPLAY: &str = "replay";

fn of(build: &mut Command, name: &str) -> Result<PathBuf, Failure> {
    let output = build.output().map_err(at("cargo test --no-run"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(Failure(said));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let found = text.lines().find_map(|line| executable(line, name));
    found.ok_or_else(|| Failure(format!("no test executable {name}")))
}

fn executable(line: &str, name: &str) -> Option<PathBuf> {
    let message: serde_json::Value = serde_json::from_str(line).ok()?;
    let target = &message["target"];
    let is_test = target["kind"][0] == "test" && target["name"] == name;
    let path = message["executable"].as_str().filter(|_| is_test)?;
    Some(PathBuf::from(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_executable_is_found_by_its_test() {
        let line = r#"{"target":{"kind":["test"],"name":"sweeps"},"executable":"/x/sweeps-1"}"#;
        assert_eq!(
            executable(line, "sweeps"),
            Some(PathBuf::from("/x/sweeps-1"))
        );
        assert_eq!(executable(line, "daemons"), None);
    }
}
