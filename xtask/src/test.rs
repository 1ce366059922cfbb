//! `cargo xtask test`: checks formatting and lints, runs every test, and prints counts per suite.
//!
//! `NEXTEST_PROFILE` selects the nextest profile. CI starts without a build cache, so the `ci`
//! profile saves time in two ways. The lints run as part of the test build, and the replay suite
//! (deterministic cluster tests that need their own build) is omitted.

use std::process::Command;

use crate::executables::{SeedCount, build_replay};
use crate::rocksdb::cache_home;
use crate::setup::{BuildEnv, FEATURES};
use crate::shell::{Failure, cargo, log, run, succeeds};
use crate::{counts, old_etcd, packages, promtool, real_aegis, setup};

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "test takes no arguments, got {argument:?}"
        )));
    }
    let is_ci = std::env::var_os("NEXTEST_PROFILE").is_some_and(|profile| profile == "ci");
    packages::install_missing(&packages::FULL_SUITE_TOOLS)?;
    let build_env = if is_ci {
        setup::build_env_with_checks(check_format)?.with_lints()
    } else {
        setup::build_env_with_checks(check_lints)?
    };
    check_release_build(&build_env, is_ci)?;
    // Some tests run the real database, `aegis-server`.
    let servers = real_aegis::ensure_servers(&build_env)?;
    let old_etcd = old_etcd::program().map(|program| (old_etcd::ENV_VAR, program));
    let promtool = promtool::program()?;
    if !ensure_nextest() {
        log("nextest is unavailable, so there are no timeouts, test groups or counts per suite");
        return run(build_env
            .cargo()
            .env(real_aegis::ENV_VAR, servers)
            .envs(old_etcd)
            .env(promtool::ENV_VAR, promtool)
            .args(["test", "--workspace", "--all-targets"])
            .args(FEATURES));
    }
    let replay_result = if is_ci {
        Ok(())
    } else {
        replay_suite(&build_env)
    };
    let report = counts::Report::locate(build_env.workspace());
    report.remove();
    let outcome = run(build_env
        .cargo()
        .env(real_aegis::ENV_VAR, servers)
        .envs(old_etcd)
        .env(promtool::ENV_VAR, promtool)
        .args(["nextest", "run", "--workspace", "--no-fail-fast"])
        .args(FEATURES));
    // Print the counts even if tests failed. The test failure is still the error that is returned.
    let print_result = report.print(&mut list_command(&build_env));
    let skip_check = if is_ci { report.check_skips() } else { Ok(()) };
    outcome.and(print_result).and(skip_check).and(replay_result)
}

/// Runs the replay suite with a few seeds, including its determinism check. Nextest does not build
/// this suite.
fn replay_suite(build_env: &BuildEnv) -> Result<(), Failure> {
    log("building the replay suite in its own target directory");
    let path = build_replay(build_env, SeedCount::Few)?;
    run(Command::new(path)
        .args(["replay::", "--nocapture"])
        .env("SEEDS", "12")
        .current_dir(build_env.workspace()))
}

fn check_format(build_env: &BuildEnv) -> Result<(), Failure> {
    run(build_env.cargo().args(["fmt", "--all", "--check"]))
}

fn check_lints(build_env: &BuildEnv) -> Result<(), Failure> {
    check_format(build_env)?;
    run(build_env
        .cargo()
        .args(["clippy", "--workspace", "--all-targets"])
        .args(FEATURES)
        .args(["--", "-D", "warnings"]))
}

/// Lints the product and builds its API documentation without the `testing` feature, as it is released.
///
/// CI runs in a fresh clone, so it keeps the checked dependencies in the user's cache.
fn check_release_build(build_env: &BuildEnv, is_ci: bool) -> Result<(), Failure> {
    let cache = cache_home()?.join("aegis-updates/release-check");
    let cargo = || {
        let mut command = build_env.cargo();
        // `cargo clippy` sets its own wrapper, and rustdoc needs none.
        command.env_remove("RUSTC_WORKSPACE_WRAPPER");
        command.envs(is_ci.then_some(("CARGO_TARGET_DIR", &cache)));
        command
    };
    if is_ci {
        // Cargo compares modification times, which say nothing about another clone's files.
        run(cargo().args(["clean", "--workspace"]))?;
    }
    run(cargo().args([
        "clippy",
        "--workspace",
        "--lib",
        "--bins",
        "--",
        "-D",
        "warnings",
    ]))?;
    run(cargo()
        .args(["doc", "--workspace", "--no-deps", "--lib"])
        .env("RUSTDOCFLAGS", "-D warnings"))
}

fn list_command(build_env: &BuildEnv) -> Command {
    let mut command = build_env.cargo();
    command
        .args(["nextest", "list", "--workspace", "--message-format", "json"])
        .args(FEATURES);
    command
}

/// Returns true if nextest is available, installing it if necessary.
fn ensure_nextest() -> bool {
    if succeeds(cargo().args(["nextest", "--version"])) {
        return true;
    }
    match run(cargo().args(["install", "--locked", "cargo-nextest"])) {
        Ok(()) => true,
        Err(failure) => {
            log(format!("{failure}; falling back to cargo test"));
            false
        }
    }
}
