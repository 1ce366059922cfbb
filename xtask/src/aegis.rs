//! `cargo xtask aegis`: the real aegis-server of two versions under our daemons and behind HAProxy.
//! Builds both versions, then runs the `real-aegis` example. `cargo xtask test` uses the same builds.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::rocksdb::cache_home;
use crate::setup::{self, FEATURES, Ready};
use crate::step::{Failure, at, cargo, run, say, shown, succeeds};

pub const OLD: &str = "0.2.6";
pub const NEW: &str = "0.3.0";
/// Tells the tests where both versions are.
pub const VARIABLE: &str = "TESTED_AEGIS";

/// What building aegis-server needs beyond ours: it brings OpenSSL's source along.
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
            "the real database behind a real balancer needs programs that are missing. Run this line, then the command again:\n  sudo apt-get install --yes {}",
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
        // `-- --rounds 2` says the same as `--rounds 2`.
        .args(arguments.iter().filter(|word| *word != "--"));
    say(shown(&play));
    // Replacing this process gives it the terminal, its signals, and its own exit status.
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

/// The executable of one version, built once per machine.
pub fn server(ready: &Ready, version: &str) -> Result<PathBuf, Failure> {
    let root = cache()?.join(version);
    let executable = root.join("bin").join("aegis-server");
    if executable.is_file() {
        return Ok(executable);
    }
    fs::create_dir_all(&root).map_err(at(root.display()))?;
    say(format!(
        "aegis-server {version} is not on this machine yet; building it takes a while"
    ));
    run(&mut install(ready.target_directory(), version, &root))?;
    Ok(executable)
}

/// `--locked`, since a dependency of it is yanked; one target directory for both versions, which share
/// most dependencies. Nobody measures this program, so it is compiled with little care for its speed. Cargo puts the
/// executable into its place as the last thing it does.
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
