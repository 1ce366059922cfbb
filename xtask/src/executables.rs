//! Builds test binaries and finds their paths, for commands that run one directly with custom
//! environment variables.

use std::path::PathBuf;
use std::process::Command;

use crate::setup::{BuildEnv, OPTIMIZE_DEPENDENCIES};
use crate::shell::{Failure, capture_stdout, run};

/// How a test binary is compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Build {
    /// The `dev` profile, which reuses the artifacts of normal builds and tests.
    Dev,
    /// The `dev` profile with optimized dependencies, for benchmarks that run inside the test.
    Benchmark,
    /// Optimized, with assertions enabled. The extra minutes of compilation pay off in a long run.
    Optimized,
}

/// Packages that keep debug assertions and overflow checks in an optimized build. The rest use the
/// plain release profile, so existing artifacts are reused.
const CHECKED_PACKAGES: [&str; 16] = [
    "aegis-updates",
    "aegis-updates-api",
    "aegis-updates-cluster",
    "aegis-updates-dry-run",
    "aegis-updates-host",
    "aegis-updates-host-database",
    "aegis-updates-host-managers",
    "aegis-updates-host-os",
    "aegis-updates-host-release",
    "aegis-updates-model",
    "aegis-updates-node",
    "aegis-updates-raft",
    "aegis-updates-server",
    "aegis-updates-simulation",
    "aegis-updates-testbed",
    "openraft",
];
const PROFILE_OVERRIDES: [&str; 3] = [
    "debug-assertions=true",
    "overflow-checks=true",
    "opt-level=2",
];

impl Build {
    /// Returns the extra `--config` arguments for cargo.
    fn settings(self) -> Vec<String> {
        let packages = match self {
            Self::Dev | Self::Benchmark => &[][..],
            Self::Optimized => &CHECKED_PACKAGES,
        };
        let arguments = packages.iter().flat_map(|package| {
            PROFILE_OVERRIDES
                .map(|check| format!("--config=profile.release.package.{package}.{check}"))
        });
        arguments.collect()
    }
}

/// Builds every test, with the binaries and examples that the tests start.
pub fn build_tests(build_env: &BuildEnv) -> Result<(), Failure> {
    run(build_env.test_cargo().args(["test", "--no-run"]))
}

/// Builds the test binary `name` and the programs that it starts, and returns its path.
pub fn build_test(build_env: &BuildEnv, name: &str, mode: Build) -> Result<PathBuf, Failure> {
    let mut build = match mode {
        Build::Dev | Build::Benchmark => build_env.test_cargo(),
        Build::Optimized => build_env.cargo(),
    };
    if mode == Build::Benchmark {
        build.envs(OPTIMIZE_DEPENDENCIES);
    }
    build
        .args(["build", "--examples", "--test", name])
        .args(["--message-format", "json-render-diagnostics"])
        .args((mode == Build::Optimized).then_some("--release"))
        .args(mode.settings());
    build_and_locate(&mut build, name)
}

/// Returns a command that runs the ignored tests in the binary `name`, one at a time. The caller
/// adds the filter.
pub fn ignored_tests(build_env: &BuildEnv, name: &str) -> Result<Command, Failure> {
    let mut command = Command::new(build_test(build_env, name, Build::Dev)?);
    build_env.set_env(&mut command);
    command.current_dir(build_env.workspace()).args([
        "--ignored",
        "--nocapture",
        "--test-threads=1",
    ]);
    Ok(command)
}

/// Builds the test binary `name` without openraft's debug assertions. They stop a member on a
/// contradictory log that a packaged build would accept.
pub fn build_without_raft_assertions(build_env: &BuildEnv, name: &str) -> Result<PathBuf, Failure> {
    let mut build = build_env.test_cargo();
    build
        .args(["test", "--workspace", "--no-run", "--test", name])
        .args(["--message-format", "json-render-diagnostics"])
        .arg("--config=profile.dev.package.openraft.debug-assertions=false")
        .arg("--config=profile.dev.package.openraft.overflow-checks=false")
        // openraft checks the invariants of its state through this crate.
        .arg("--config=profile.dev.package.validit.debug-assertions=false");
    build_and_locate(&mut build, name)
}

/// Builds the replay suite's test binary and returns its path.
///
/// The suite needs tokio's seeded scheduler (`--cfg tokio_unstable`), so everything that depends on
/// tokio is recompiled. It uses a separate target directory, because otherwise each build would
/// invalidate the other.
pub fn build_replay(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    let mut build = build_env.quick_cargo();
    build
        .args(["test", "--package", "aegis-updates", "--test", "cluster"])
        .args(["--features", "replay", "--no-run"])
        .args(["--message-format", "json-render-diagnostics"])
        .arg("--target-dir")
        .arg(build_env.target_directory().join(REPLAY_DIR))
        .envs(OPTIMIZE_DEPENDENCIES)
        .env("RUSTFLAGS", "--cfg tokio_unstable");
    for package in CHECKED_PACKAGES {
        let level = format!("profile.dev.package.{package}.opt-level=1");
        build.args(["--config", &level]);
    }
    build_and_locate(&mut build, "cluster")
}

/// The replay build's directory below `target`.
const REPLAY_DIR: &str = "replay";

/// Runs a build and finds the binary `name` in its JSON output.
fn build_and_locate(build: &mut Command, name: &str) -> Result<PathBuf, Failure> {
    let text = capture_stdout(build)?;
    let executable = text.lines().find_map(|line| parse_executable(line, name));
    executable.ok_or_else(|| Failure(format!("cargo built no test binary named {name}")))
}

/// Returns the path of the test binary `name`, if this line of cargo's JSON output has it.
pub fn parse_executable(line: &str, name: &str) -> Option<PathBuf> {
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
    fn parses_executable_path_by_test_name() {
        let line = r#"{"target":{"kind":["test"],"name":"crash"},"executable":"/x/sweeps-1"}"#;
        assert_eq!(
            parse_executable(line, "crash"),
            Some(PathBuf::from("/x/sweeps-1"))
        );
        assert_eq!(parse_executable(line, "e2e"), None);
    }
}
