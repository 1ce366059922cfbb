//! `cargo xtask real-aegis`: rolls the real `aegis-server` between two versions behind HAProxy.
//!
//! Builds and caches both versions, then runs the `real-aegis` example. `cargo xtask test` uses the
//! same builds.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::rocksdb::cache_home;
use crate::setup::{self, FEATURES, Ready};
use crate::step::{Failure, at, cargo, run, say, shown, succeeds};

pub const OLD: &str = "0.2.6";
pub const NEW: &str = "0.3.0";
/// Environment variable that gives tests the directory with both builds.
pub const VARIABLE: &str = "TESTED_AEGIS";

/// Required tools, as (program, version flag, Debian package). `aegis-server` needs `make` and
/// `perl` because it builds OpenSSL from source.
const TOOLS: [(&str, &str, &str); 3] = [
    ("haproxy", "-v", "haproxy"),
    ("make", "--version", "make"),
    ("perl", "--version", "perl"),
];

pub fn verb(arguments: &[String]) -> Result<(), Failure> {
    let missing: Vec<&str> = TOOLS
        .into_iter()
        .filter(|(program, question, _)| !succeeds(Command::new(program).arg(question)))
        .map(|(_, _, package)| package)
        .collect();
    if !missing.is_empty() {
        return Err(Failure(format!(
            "tools needed for aegis-server and HAProxy are missing. Install them and try again:\n  sudo apt-get install --yes {}",
            missing.join(" ")
        )));
    }
    let ready = setup::ready()?;
    let (old, new) = (server(&ready, OLD)?, server(&ready, NEW)?);
    run(ready
        .cargo()
        .args(["build", "--workspace", "--bins", "--examples"])
        .args(FEATURES))?;
    let built = ready.target_directory().join("debug");
    let mut play = Command::new(built.join("examples").join("real-aegis"));
    play.arg("--updater")
        .arg(built.join("aegis-updates"))
        .arg("--old")
        .arg(format!("{OLD}={}", old.display()))
        .arg("--new")
        .arg(format!("{NEW}={}", new.display()))
        // Accept `-- --rounds 2` as well as `--rounds 2`.
        .args(arguments.iter().filter(|word| *word != "--"));
    say(shown(&play));
    // With `exec`, the example gets the terminal and its signals, and sets the exit status.
    let error = play.exec();
    Err(Failure(format!("cannot start {}: {error}", shown(&play))))
}

/// Builds both versions if they are not cached, and returns the directory that holds them.
pub fn servers(ready: &Ready) -> Result<PathBuf, Failure> {
    for version in [OLD, NEW] {
        server(ready, version)?;
    }
    cache()
}

fn cache() -> Result<PathBuf, Failure> {
    Ok(cache_home()?.join("aegis-updates").join("aegis-server"))
}

/// Returns the path to one version of `aegis-server`, building it if it is not cached.
pub fn server(ready: &Ready, version: &str) -> Result<PathBuf, Failure> {
    let root = cache()?.join(version);
    let executable = root.join("bin").join("aegis-server");
    if executable.is_file() {
        return Ok(executable);
    }
    fs::create_dir_all(&root).map_err(at(root.display()))?;
    say(format!(
        "building aegis-server {version}, which is not cached yet. This takes a while"
    ));
    run(&mut install(ready.target_directory(), version, &root))?;
    Ok(executable)
}

/// Returns the `cargo install` command for one version.
///
/// `--locked` is required because one of its dependencies is yanked. Both versions use one target
/// directory, since they share most dependencies. The server is never benchmarked, so optimization
/// is low. Cargo installs the binary last, so a binary that exists is complete.
fn install(target_directory: &Path, version: &str, root: &Path) -> Command {
    let mut command = cargo();
    command
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_RELEASE_LTO", "off")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16")
        .args(["install", "aegis-server", "--locked", "--version", version])
        .arg("--root")
        .arg(root)
        .arg("--target-dir")
        .arg(target_directory.join("aegis-server"));
    command
}
