//! Compatibility commands that build a release of aegis-updates from git. `cargo xtask fixture`
//! records a release's on-disk data as a test fixture, and `cargo xtask upgrade` upgrades running
//! clusters of the previous release to this build.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use aegis_updates_rocksdb_build::cache_home;

use crate::dist;
use crate::selection::{self, Selection};
use crate::setup::{self, BuildEnv};
use crate::shell::{Failure, capture_stdout, error_at, run};

/// The commit of the previous release.
pub const PREVIOUS: &str = "3a508208";

/// Records `tests/compat/fixtures/COMMIT.tar.zst` with the build of that commit. With `--host`,
/// records `COMMIT-host.tar.zst` with its package instead.
pub fn fixture(arguments: &[String]) -> Result<(), Failure> {
    let (commit, is_host) = match arguments {
        [commit] => (commit.as_str(), false),
        [commit, flag] if flag == "--host" => (commit.as_str(), true),
        _ => {
            return Err(Failure(
                "usage: cargo xtask fixture COMMIT [--host]".to_owned(),
            ));
        }
    };
    if capture_stdout(Command::new("zstd").arg("--version")).is_err() {
        let help = "recording a fixture needs zstd: apt-get install zstd";
        return Err(Failure(help.to_owned()));
    }
    let build_env = setup::test_env()?;
    if is_host {
        return record_host_files(&build_env, commit);
    }
    run(&mut test_command(
        &build_env,
        commit,
        selection::row("fixture")?,
    )?)
}

fn record_host_files(build_env: &BuildEnv, commit: &str) -> Result<(), Failure> {
    let mut recorder = test_command(build_env, commit, selection::row("fixture --host")?)?;
    run(recorder.env("RELEASED_PACKAGE", package(build_env, commit)?))
}

/// Upgrades running clusters of the previous release to this build.
pub fn upgrade(arguments: &[String]) -> Result<(), Failure> {
    if !arguments.is_empty() {
        return Err(Failure("usage: cargo xtask upgrade".to_owned()));
    }
    let build_env = setup::test_env()?;
    let mut tests = test_command(&build_env, PREVIOUS, selection::row("upgrade")?)?;
    let lab_tests = selection::row("lab upgrade")?.pattern;
    run(tests.args(["--skip", lab_tests.trim_matches('*')]))
}

/// Builds `commit`, and returns the command that runs the row's tests with that build.
fn test_command(build_env: &BuildEnv, commit: &str, row: &Selection) -> Result<Command, Failure> {
    let (commit, program) = build(build_env, commit)?;
    let mut command = row.test_command(build_env)?;
    command
        .env("RELEASED_COMMIT", commit)
        .env("RELEASED_BUILD", program);
    Ok(command)
}

/// Returns a git command for this repository.
fn git(build_env: &BuildEnv) -> Command {
    let mut git = Command::new("git");
    git.current_dir(build_env.workspace());
    git
}

/// Unpacks a commit's source into the target directory, and returns its path.
pub fn unpack(build_env: &BuildEnv, commit: &str) -> Result<PathBuf, Failure> {
    let source = build_env.target_directory().join("released").join(commit);
    let archive = source.with_extension("tar");
    fs::create_dir_all(&source).map_err(error_at(source.display()))?;
    run(git(build_env)
        .args(["archive", commit, "--output"])
        .arg(&archive))?;
    // The commits share a target directory. With the commit's date on its files, cargo would reuse
    // another commit's crates.
    run(Command::new("tar")
        .args(["--touch", "-xf"])
        .arg(&archive)
        .current_dir(&source))?;
    Ok(source)
}

/// Builds a commit unless the user's cache has its binary. Returns its short hash and that binary.
pub fn build(build_env: &BuildEnv, commit: &str) -> Result<(String, PathBuf), Failure> {
    let revision = format!("{commit}^{{commit}}");
    let commit = capture_stdout(git(build_env).args(["rev-parse", "--short=8", &revision]))?;
    let commit = commit.trim().to_owned();
    let program = cache_home()?.join(format!("aegis-updates/released/aegis-updates-{commit}"));
    if program.exists() {
        return Ok((commit, program));
    }
    let source = unpack(build_env, &commit)?;
    let target = build_env.target_directory().join("released");
    run(build_env
        .quick_cargo()
        .current_dir(&source)
        .env("CARGO_TARGET_DIR", &target)
        .args(["build", "--locked", "--workspace", "--bin", "aegis-updates"])
        // Fixtures need fail points and frequent Raft snapshots.
        .args(["--features", "aegis-updates/testing"]))?;
    // The cache may be on another file system, and must never hold a partial binary under its name.
    let partial = program.with_extension(std::process::id().to_string());
    run(Command::new("install")
        .arg("-D")
        .args([&target.join("debug/aegis-updates"), &partial]))?;
    fs::rename(&partial, &program).map_err(error_at(program.display()))?;
    Ok((commit, program))
}

/// Builds a commit's Debian package, and returns its path.
pub fn package(build_env: &BuildEnv, commit: &str) -> Result<PathBuf, Failure> {
    let (commit, program) = build(build_env, commit)?;
    let output = capture_stdout(Command::new(&program).arg("-V"))?;
    let version = output.trim().trim_start_matches("aegis-updates ");
    dist::package_of(&unpack(build_env, &commit)?, &program, version)
}
