//! `cargo xtask real-aegis`: performs a rolling update of the real database, `aegis-server`,
//! between two versions behind HAProxy.
//!
//! Builds and caches both versions, then runs a test in `tests/e2e/real_aegis/under_load`. The
//! other tests of the real database use the same builds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::selection;
use crate::setup::{self, BuildEnv};
use crate::shell::{Failure, cargo, error_at, log, run, succeeds};
use aegis_updates_rocksdb_build::cache_home;

pub const OLD: &str = "0.2.6";
pub const NEW: &str = "0.3.0";
/// Environment variable that gives tests the directory with both builds.
pub const ENV_VAR: &str = "TESTED_AEGIS";

const USAGE: &str = "usage: cargo xtask real-aegis [--keep]";

/// Required tools, as (program, version flag, Debian package). `aegis-server` needs `make` and
/// `perl` because it builds OpenSSL from source.
const TOOLS: [(&str, &str, &str); 3] = [
    ("haproxy", "-v", "haproxy"),
    ("make", "--version", "make"),
    ("perl", "--version", "perl"),
];

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let keeps_files = match arguments {
        [] => false,
        [flag] if flag == "--keep" => true,
        _ => return Err(Failure(USAGE.to_owned())),
    };
    let missing: Vec<&str> = TOOLS
        .into_iter()
        .filter(|(program, version_flag, _)| !succeeds(Command::new(program).arg(version_flag)))
        .map(|(_, _, package)| package)
        .collect();
    if !missing.is_empty() {
        return Err(Failure(format!(
            "tools needed for aegis-server and HAProxy are missing. Install them and try again:\n  sudo apt-get install --yes {}",
            missing.join(" ")
        )));
    }
    let build_env = setup::test_env()?;
    let mut tests = selection::row("real-aegis")?.test_command(&build_env)?;
    run(tests.envs(keeps_files.then_some(("KEEP", "1"))))
}

/// Builds both versions if they are not cached, and returns the directory that holds them.
pub fn ensure_servers(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    for version in [OLD, NEW] {
        ensure_server(build_env, version)?;
    }
    cache_dir()
}

fn cache_dir() -> Result<PathBuf, Failure> {
    Ok(cache_home()?.join("aegis-updates").join("aegis-server"))
}

/// Returns the path to one version of `aegis-server`, building it if it is not cached.
pub fn ensure_server(build_env: &BuildEnv, version: &str) -> Result<PathBuf, Failure> {
    let root = cache_dir()?.join(version);
    let executable = root.join("bin").join("aegis-server");
    if executable.is_file() {
        return Ok(executable);
    }
    fs::create_dir_all(&root).map_err(error_at(root.display()))?;
    log(format!(
        "building aegis-server {version}, which is not cached yet. This takes a while"
    ));
    run(&mut install_command(
        build_env.target_directory(),
        version,
        &root,
    ))?;
    Ok(executable)
}

/// Returns the `cargo install` command for one version.
///
/// `--locked` is required because one of its dependencies is yanked. Both versions use one target
/// directory, since they share most dependencies. The server is never benchmarked, so optimization
/// is low. Cargo installs the binary last, so a binary that exists is complete.
fn install_command(target_directory: &Path, version: &str, root: &Path) -> Command {
    let mut command = cargo();
    command
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_RELEASE_LTO", "off")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16")
        // Each roll hashes and copies the binary several times.
        .env("CARGO_PROFILE_RELEASE_STRIP", "symbols")
        .args(["install", "aegis-server", "--locked", "--version", version])
        .arg("--root")
        .arg(root)
        .arg("--target-dir")
        .arg(target_directory.join("aegis-server"));
    command
}
