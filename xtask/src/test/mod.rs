//! `cargo xtask test [--real | --release [PART …]]`: checks formatting and lints, and runs the tests
//! of a level. Each level includes the previous one. `crate::selection` selects the tests.

mod release;
mod release_build;
mod scripts;

use std::panic::resume_unwind;
use std::path::Path;
use std::process::Command;
use std::thread;

use aegis_updates_rocksdb_build::cache_home;

use crate::setup::BuildEnv;
use crate::shell::{Failure, capture_stdout, log, run};
use crate::{
    aegis_server, dist, lab_setup, newer_systemd, old_etcd, openapi_typescript, packages, promtool,
    selection, setup,
};

/// The packages whose unit tests need no RocksDB.
const EARLY_PACKAGES: [&str; 11] = [
    "aegis-updates-api",
    "aegis-updates-cli",
    "aegis-updates-cluster",
    "aegis-updates-dry-run",
    "aegis-updates-host",
    "aegis-updates-host-database",
    "aegis-updates-host-managers",
    "aegis-updates-host-os",
    "aegis-updates-host-release",
    "aegis-updates-model",
    "aegis-updates-node",
];

/// Chooses the system calls at which the crash tests inject a fault.
const SYSCALL_SEED: &str = "SYSCALL_SEED";

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        [] => run_first_level(),
        ["--real"] => run_real_level(),
        ["--real-filterset"] => {
            println!("{}", selection::real_filterset());
            Ok(())
        }
        ["--release", parts @ ..] => release::execute(parts),
        _ => Err(Failure(
            "usage: cargo xtask test [--real | --release [PART ...]]".to_owned(),
        )),
    }
}

/// Runs the tests that `cargo test` runs, starting with those that are quickest to build.
fn run_first_level() -> Result<(), Failure> {
    packages::require(packages::STANDARD_TOOLS)?;
    packages::install_cargo_tool("nextest", "0.9.155")?;
    let build_env = setup::without_rocksdb()?;
    run(build_env.cargo().args(["fmt", "--all", "--check"]))?;
    run(build_env
        .test_cargo()
        .args(["nextest", "run", "--profile=early", "--lib"])
        .args(EARLY_PACKAGES.map(|name| format!("--package={name}")))
        // This package has no library, so it builds nothing here. Selecting it gives the
        // dependencies the same features as in the next build, which therefore reuses them.
        .arg("--package=aegis-updates-library-tests"))?;
    build_env.rocksdb.ensure_built()?;
    let early = EARLY_PACKAGES.map(|name| format!("package({name})"));
    let rest = format!("not (kind(lib) & ({}))", early.join(" | "));
    run(build_env
        .test_cargo()
        .args(["nextest", "run", "--filterset", &rest]))?;
    // nextest does not run doctests.
    run(build_env.test_cargo().args(["test", "--doc"]))
}

fn run_real_level() -> Result<(), Failure> {
    prepare_real_level()?;
    run_first_level()?;
    let build_env = real_env()?;
    // Each of these mostly uses one core.
    thread::scope(|scope| {
        let scripts = scope.spawn(|| scripts::check(build_env.workspace()));
        release_build::check(&build_env)?;
        scripts.join().unwrap_or_else(|panic| resume_unwind(panic))
    })?;
    let seed = std::env::var(SYSCALL_SEED).unwrap_or_else(|_| {
        seed_of_commit(build_env.workspace())
            .unwrap_or(0)
            .to_string()
    });
    log(format!("the crash tests use {SYSCALL_SEED}={seed}"));
    run(build_env
        .test_cargo()
        .env(SYSCALL_SEED, seed)
        .env("PACKAGE", dist::test_package(&build_env)?)
        .args(["nextest", "run", "--profile=real", "--run-ignored=only"])
        .args(["--filterset", &selection::real_filterset()]))
}

/// Returns a seed that differs between commits, and is the same in each run of one commit.
fn seed_of_commit(workspace: &Path) -> Option<u32> {
    let mut git = Command::new("git");
    git.args(["rev-parse", "HEAD"]).current_dir(workspace);
    let commit = capture_stdout(&mut git).ok()?;
    u32::from_str_radix(commit.get(..8)?, 16).ok()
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
         an older etcd (conda-forge), PM2, ESLint, TypeScript and openapi-typescript (npm), \
         promtool and systemd 257 (Debian) and xtask/python.txt (PyPI)",
        cache_home()?.join("aegis-updates").display(),
        aegis_server::OLD,
        aegis_server::NEW,
    ));
    let tools = [
        packages::STANDARD_TOOLS,
        packages::TEST_TOOLS,
        packages::REAL_LEVEL_TOOLS,
        lab_setup::TOOLS,
    ];
    packages::install_missing(&tools.concat())
}

/// Installs the cached third-party programs, and returns an environment that locates them.
fn real_env() -> Result<BuildEnv, Failure> {
    let mut build_env = setup::test_env()?;
    let servers = aegis_server::ensure_servers(&build_env)?;
    build_env.add_program(aegis_server::ENV_VAR, Some(servers));
    build_env.add_program(promtool::ENV_VAR, Some(promtool::program()?));
    let systemd = newer_systemd::directory(&build_env)?;
    build_env.add_program(newer_systemd::ENV_VAR, Some(systemd));
    build_env.add_program(old_etcd::ENV_VAR, old_etcd::program());
    build_env.add_program(openapi_typescript::ENV_VAR, openapi_typescript::modules());
    Ok(build_env)
}
