//! `cargo xtask test [--real | --release [PART …]]`: checks formatting and lints, runs the tests of
//! a level, and prints counts per suite. Each level includes the previous one.
//!
//! `NEXTEST_PROFILE` selects the nextest profile. CI compiles the whole workspace every time, so
//! with the `ci` profile the lints run as part of the test build.

mod levels;
mod release;

use std::path::PathBuf;
use std::process::Command;

use self::levels::Level;
use crate::rocksdb::cache_home;
use crate::setup::{BuildEnv, FEATURES};
use crate::shell::{Failure, capture_stdout, error_at, log, run};
use crate::{counts, old_etcd, packages, promtool, real_aegis, setup};

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        [] => run_level(Level::Basic),
        ["--real"] => run_level(Level::Real),
        ["--release", parts @ ..] => release::execute(parts),
        _ => Err(Failure(
            "usage: cargo xtask test [--real | --release [PART ...]]".to_owned(),
        )),
    }
}

fn run_level(level: Level) -> Result<(), Failure> {
    let is_ci = std::env::var_os("NEXTEST_PROFILE").is_some_and(|profile| profile == "ci");
    match level {
        Level::Basic => packages::require(packages::STANDARD_TOOLS)?,
        Level::Real => prepare_real_level()?,
    }
    packages::install_cargo_tool("nextest")?;
    let mut build_env = if is_ci {
        setup::build_env_with_checks(check_format)?.with_lints()
    } else {
        setup::build_env_with_checks(check_lints)?
    };
    check_release_build(&build_env, is_ci)?;
    let mut programs = Vec::new();
    if level == Level::Real {
        build_env = build_env.with_python_and_pm2();
        programs = real_programs(&build_env)?;
    }
    let report = counts::Report::locate(build_env.workspace());
    report.remove();
    // A single nextest run lets the serial test groups overlap.
    let outcome = run(nextest(&build_env, "run", level)
        .arg("--no-fail-fast")
        .envs(programs));
    // Print the counts even if tests failed. The test failure is still the error that is returned.
    let skip_check = report.check_skips();
    outcome
        .and(summarize(&build_env, level, &report))
        .and(skip_check)
}

/// Lists what `--real` needs, and installs the missing Debian packages.
fn prepare_real_level() -> Result<(), Failure> {
    if !packages::is_root() {
        return Err(Failure(
            "this level needs root for mounts and namespaces; `cargo xtask test` does not"
                .to_owned(),
        ));
    }
    log(format!(
        "if they are missing, these are installed into {}: aegis-server {} and {} (crates.io), \
         an older etcd (conda-forge), PM2 (npm), promtool (Debian) and xtask/python.txt (PyPI)",
        cache_home()?.join("aegis-updates").display(),
        real_aegis::OLD,
        real_aegis::NEW,
    ));
    let tools = [
        packages::STANDARD_TOOLS,
        packages::TEST_TOOLS,
        packages::REAL_LEVEL_TOOLS,
    ];
    packages::install_missing(&tools.concat())
}

/// Installs the cached third-party programs, and returns the variables that locate them.
fn real_programs(build_env: &BuildEnv) -> Result<Vec<(&'static str, PathBuf)>, Failure> {
    let mut programs = vec![
        (real_aegis::ENV_VAR, real_aegis::ensure_servers(build_env)?),
        (promtool::ENV_VAR, promtool::program()?),
    ];
    programs.extend(old_etcd::program().map(|program| (old_etcd::ENV_VAR, program)));
    Ok(programs)
}

/// Prints the counts, and checks that no ignored test is outside the levels.
fn summarize(build_env: &BuildEnv, level: Level, report: &counts::Report) -> Result<(), Failure> {
    let junit = report.read()?;
    let listing =
        capture_stdout(nextest(build_env, "list", level).args(["--message-format", "json"]))?;
    let listed = serde_json::from_str(&listing).map_err(error_at("cargo nextest list"))?;
    counts::print(&junit, &listed);
    release::check_ignored(&counts::ignored_tests(&listed))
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

fn nextest(build_env: &BuildEnv, action: &str, level: Level) -> Command {
    let mut command = build_env.cargo();
    command
        .args(["nextest", action, "--workspace"])
        .args(FEATURES)
        .args(["--filterset", &level.filter()]);
    command
}
