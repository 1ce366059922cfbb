//! Compatibility commands that build an earlier release of aegis-updates from git. `cargo xtask
//! fixture` records that release's on-disk data as a test fixture, and `cargo xtask upgrade`
//! upgrades running clusters of earlier releases to this build.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::executables::ignored_tests;
use crate::real_aegis;
use crate::setup::{self, BuildEnv};
use crate::shell::{Failure, capture_stdout, error_at, run};

/// The commit of the release that wrote version 1 of the on-disk format.
const FORMAT_1: &str = "35a038b9";
/// The commit of the release that supports only cluster version 1. Its daemons must work in one
/// cluster with this build's.
const VERSION_1: &str = "4e5226d1";
/// The commits of the releases that added cluster versions 2 to 4. This build must also be able to
/// roll back what their daemons rolled.
const VERSION_2: &str = "d02c4980";
const VERSION_3: &str = "9b674a50";
const VERSION_4: &str = "5f6b0fe0";

/// The live upgrade tests, as (commit, test binary, filter).
pub const UPGRADES: [(&str, &str, &str); 8] = [
    (VERSION_4, "e2e", "real_aegis::upgrade::"),
    (VERSION_4, "e2e", "two_builds::"),
    (VERSION_3, "e2e", "real_aegis::upgrade::"),
    (VERSION_3, "e2e", "two_builds::"),
    (VERSION_2, "e2e", "real_aegis::upgrade::"),
    (VERSION_2, "e2e", "two_builds::"),
    (VERSION_1, "e2e", "two_builds::"),
    (FORMAT_1, "compat", "live_migration::"),
];

/// Records `tests/compat/fixtures/COMMIT.tar.zst` with the build of that commit.
pub fn fixture(arguments: &[String]) -> Result<(), Failure> {
    let [commit] = arguments else {
        return Err(Failure("usage: cargo xtask fixture COMMIT".to_owned()));
    };
    if capture_stdout(Command::new("zstd").arg("--version")).is_err() {
        let help = "recording a fixture needs zstd: apt-get install zstd";
        return Err(Failure(help.to_owned()));
    }
    let build_env = setup::test_env()?;
    run(&mut test_command(
        &build_env,
        commit,
        "compat",
        "record::record_fixture",
    )?)
}

/// Upgrades running clusters of every released build to this one.
pub fn upgrade(arguments: &[String]) -> Result<(), Failure> {
    if !arguments.is_empty() {
        return Err(Failure("usage: cargo xtask upgrade".to_owned()));
    }
    let build_env = setup::test_env()?;
    let servers = real_aegis::ensure_servers(&build_env)?;
    let mut failed = Vec::new();
    for (commit, binary, filter) in UPGRADES {
        let mut command = test_command(&build_env, commit, binary, filter)?;
        if let Err(failure) = run(command.env(real_aegis::ENV_VAR, &servers)) {
            failed.push(format!("upgrade from {commit}: {failure}"));
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure(failed.join("\n")))
}

/// Builds `commit`, and returns the command that runs the ignored tests that match `filter` with
/// the path to that build.
fn test_command(
    build_env: &BuildEnv,
    commit: &str,
    binary: &str,
    filter: &str,
) -> Result<Command, Failure> {
    let (commit, program) = build(build_env, commit)?;
    let mut command = ignored_tests(build_env, binary)?;
    command
        .env("RELEASED_COMMIT", commit)
        .env("RELEASED_BUILD", program)
        .arg(filter);
    Ok(command)
}

/// Builds a commit once per target directory. Returns its short hash and its binary.
pub fn build(build_env: &BuildEnv, commit: &str) -> Result<(String, PathBuf), Failure> {
    let git = || {
        let mut git = Command::new("git");
        git.current_dir(build_env.workspace());
        git
    };
    let commit =
        capture_stdout(git().args(["rev-parse", "--short=8", &format!("{commit}^{{commit}}")]))?;
    let commit = commit.trim().to_owned();
    let target = build_env.target_directory().join("released");
    let program = target.join(format!("aegis-updates-{commit}"));
    if program.exists() {
        return Ok((commit, program));
    }
    let (source, archive) = (target.join(&commit), target.join("source.tar"));
    fs::create_dir_all(&source).map_err(error_at(source.display()))?;
    run(git().args(["archive", &commit, "--output"]).arg(&archive))?;
    // The commits share a target directory. With the commit's date on its files, cargo would reuse
    // another commit's crates.
    run(Command::new("tar")
        .args(["--touch", "-xf"])
        .arg(&archive)
        .current_dir(&source))?;
    // Fixtures need fail points and frequent Raft snapshots. The format 1 release has a different
    // name for that feature.
    let feature = match commit.as_str() {
        FORMAT_1 => "aegis-updates/sabotage",
        _ => "aegis-updates/testing",
    };
    run(build_env
        .quick_cargo()
        .current_dir(&source)
        // These commits have no build script that finds the cached library.
        .env("ROCKSDB_LIB_DIR", build_env.rocksdb.directory())
        .env("CARGO_TARGET_DIR", &target)
        .args(["build", "--locked", "--workspace", "--bin", "aegis-updates"])
        .args(["--features", feature]))?;
    let built = target.join("debug/aegis-updates");
    fs::rename(&built, &program).map_err(error_at(built.display()))?;
    Ok((commit, program))
}
