//! Compatibility commands that build an earlier release of aegis-updates from git. `cargo xtask
//! fixture` records that release's on-disk data as a test fixture, and `cargo xtask upgrade`
//! upgrades running clusters of earlier releases to this build.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use aegis_updates_rocksdb_build::cache_home;

use crate::dist;
use crate::selection::{self, Selection};
use crate::setup::{self, BuildEnv};
use crate::shell::{Failure, capture_stdout, error_at, run};

/// The commit of the release that wrote version 1 of the on-disk format.
const FORMAT_1: &str = "35a038b9";
/// The commit of the release that supports only cluster version 1. Its daemons must work in one
/// cluster with this build's.
const VERSION_1: &str = "4e5226d1";
/// The commits of the releases that added cluster versions 2 to 6. This build must also be able to
/// roll back what their daemons rolled.
const VERSION_2: &str = "d02c4980";
const VERSION_3: &str = "9b674a50";
const VERSION_4: &str = "5f6b0fe0";
const VERSION_5: &str = "72ad7d90";
const VERSION_6: &str = "033b9599";
/// The commit of the release 0.6.0, which added no cluster version.
const RELEASE_0_6: &str = "c7cd51a9";

/// Each released commit, with the top-level modules of the `upgrade` tests that start from it.
pub const UPGRADES: [(&str, &[&str]); 8] = [
    (RELEASE_0_6, &["real_aegis", "two_builds"]),
    (VERSION_6, &["real_aegis", "two_builds"]),
    (VERSION_5, &["real_aegis", "two_builds"]),
    (VERSION_4, &["real_aegis", "two_builds"]),
    (VERSION_3, &["real_aegis", "two_builds"]),
    (VERSION_2, &["real_aegis", "two_builds"]),
    (VERSION_1, &["two_builds"]),
    (FORMAT_1, &["live_migration"]),
];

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
    let (_, program) = build(build_env, commit)?;
    let output = capture_stdout(Command::new(program).arg("-V"))?;
    let version = output.trim().trim_start_matches("aegis-updates ");
    let package = released_package(build_env, (commit, version))?;
    run(recorder.env("RELEASED_PACKAGE", package))
}

/// Upgrades running clusters of every released build to this one.
pub fn upgrade(arguments: &[String]) -> Result<(), Failure> {
    if !arguments.is_empty() {
        return Err(Failure("usage: cargo xtask upgrade".to_owned()));
    }
    let build_env = setup::test_env()?;
    let mut failed = Vec::new();
    for row in selection::rows("upgrade") {
        let module = row.pattern.split("::").next().unwrap_or_default();
        let builds = Vec::from_iter(UPGRADES.iter().filter(|(_, it)| it.contains(&module)));
        if builds.is_empty() {
            failed.push(format!("UPGRADES has no build for {module}"));
        }
        for (commit, _) in builds {
            if let Err(failure) = run(&mut test_command(&build_env, commit, row)?) {
                failed.push(format!("upgrade from {commit}: {failure}"));
            }
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure(failed.join("\n")))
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
    // Fixtures need fail points and frequent Raft snapshots. The format 1 release has a different
    // name for that feature.
    let feature = match commit.as_str() {
        FORMAT_1 => "aegis-updates/sabotage",
        _ => "aegis-updates/testing",
    };
    run(build_env
        .quick_cargo()
        .current_dir(&source)
        // The earlier commits have no build script that finds the cached library.
        .env("ROCKSDB_LIB_DIR", build_env.rocksdb.directory())
        .env("CARGO_TARGET_DIR", &target)
        .args(["build", "--locked", "--workspace", "--bin", "aegis-updates"])
        .args(["--features", feature]))?;
    // The cache may be on another file system, and must never hold a partial binary under its name.
    let partial = program.with_extension(std::process::id().to_string());
    run(Command::new("install")
        .arg("-D")
        .args([&target.join("debug/aegis-updates"), &partial]))?;
    fs::rename(&partial, &program).map_err(error_at(program.display()))?;
    Ok((commit, program))
}

pub fn released_package(build_env: &BuildEnv, release: (&str, &str)) -> Result<PathBuf, Failure> {
    let (commit, version) = release;
    let (commit, program) = build(build_env, commit)?;
    dist::package_of(&unpack(build_env, &commit)?, &program, version)
}
