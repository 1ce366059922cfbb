//! `cargo xtask lab systemd|pm2 [--aegis|--data]`: tests rolling updates of databases that already
//! run under a process manager.
//!
//! The lab is three hosts on this machine, each with its own systemd. This module builds the Debian
//! package and the releases. The scenario is in `tests/lab/kept.sh`. It uses a small test database,
//! or the real `aegis-server` with `--aegis`. `--data` runs a data integrity test instead.
//!
//! `cargo xtask lab setups` runs the tests of wrappers, links and other host setups on one host.
//! `cargo xtask lab upgrade` upgrades a host that a released package set up and rolled.
//! `cargo xtask lab balancers` tests that clients behind the waiting examples keep their data.
//! `cargo xtask lab ansible` tests the Ansible role.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::aegis_server::{NEW, OLD, ensure_server};
use crate::lab_setup::{lab_env, package_to_test};
use crate::released::released_package;
use crate::setup::BuildEnv;
use crate::shell::{Failure, error_at, run};
use crate::{packages, selection};

/// The commit and version of the release that moves nodes, but never replaces their shared binary.
pub const UPGRADED_RELEASE: (&str, &str) = ("5f6b0fe0", "0.3.0");
/// The commit and version of the last release that exports no secrets at shutdown.
pub const RELEASE_WITHOUT_EXPORT: (&str, &str) = ("72ad7d90", "0.4.0");

/// The commit and version of the last release that overwrites PM2's `kill_timeout`.
const PREVIOUS_RELEASE: (&str, &str) = ("033b9599", "0.5.0");

/// Debian installs ufw disabled. The tests enable it only on the lab's hosts.
const UFW: packages::Tool = ("ufw", "ufw");

/// The HTTP library of `tests/lab/clients.py`.
pub const PYTHON_REQUESTS: packages::Tool = (
    "/usr/lib/python3/dist-packages/requests",
    "python3-requests",
);

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (manager, use_real_database) = match words.as_slice() {
        [manager @ ("systemd" | "pm2")] => (*manager, false),
        [manager @ ("systemd" | "pm2"), "--aegis"] => (*manager, true),
        [manager @ ("systemd" | "pm2"), "--data"] => {
            packages::install_missing(&[UFW])?;
            return run_tests(&format!("lab {manager} --data"), &[]);
        }
        ["setups"] => {
            packages::install_missing(&[UFW, PYTHON_REQUESTS])?;
            let releases = [
                ("RELEASED_PACKAGE", RELEASE_WITHOUT_EXPORT),
                ("PREVIOUS_PACKAGE", PREVIOUS_RELEASE),
            ];
            return run_tests("lab setups", &releases);
        }
        ["upgrade"] => return run_tests("lab upgrade", &[("RELEASED_PACKAGE", UPGRADED_RELEASE)]),
        ["balancers"] => return test_waiting_balancers(),
        ["ansible"] => return test_ansible_role(),
        _ => {
            return Err(Failure(
                "usage: cargo xtask lab setups|upgrade|balancers|ansible, or cargo xtask lab systemd|pm2 [--aegis | --data]"
                    .to_owned(),
            ));
        }
    };
    let build_env = lab_env()?;
    let package = package_to_test(&build_env)?;
    let releases = if use_real_database {
        vec![
            (OLD, ensure_server(&build_env, OLD)?),
            (NEW, ensure_server(&build_env, NEW)?),
        ]
    } else {
        mint_releases(&build_env, manager)?
    };
    let mut script = Command::new("bash");
    build_env.set_env(&mut script);
    script
        .arg(build_env.workspace().join("tests/lab/kept.sh"))
        .arg(manager)
        .arg(package);
    for (version, path) in releases {
        script.arg(format!("{version}={}", path.display()));
    }
    run(&mut script)
}

fn test_waiting_balancers() -> Result<(), Failure> {
    let build_env = lab_env()?;
    run(Command::new("bash")
        .arg(build_env.workspace().join("tests/lab/waiting_balancers.sh"))
        .arg(package_to_test(&build_env)?)
        .arg(ensure_server(&build_env, OLD)?)
        .arg(ensure_server(&build_env, NEW)?))
}

fn test_ansible_role() -> Result<(), Failure> {
    packages::install_missing(&[
        ("ansible-playbook", "ansible-core"),
        ("sshd", "openssh-server"),
    ])?;
    let build_env = lab_env()?;
    run(Command::new("bash")
        .arg(build_env.workspace().join("tests/lab/ansible.sh"))
        .arg(package_to_test(&build_env)?)
        .arg(build_reference_node(&build_env)?))
}

/// Runs a command's end-to-end tests, which install the package and may upgrade from `releases`. Each
/// variable names a release's package. The tests share the lab's addresses, so they run one at a time.
fn run_tests(command: &str, releases: &[(&str, (&str, &str))]) -> Result<(), Failure> {
    let build_env = lab_env()?;
    let mut tests = selection::row(command)?.test_command(&build_env)?;
    for (variable, release) in releases {
        tests.env(variable, released_package(&build_env, *release)?);
    }
    let slow_tests = selection::row("suites shared-file-cuts")?.pattern;
    run(tests.args(["--skip", slow_tests.trim_matches('*')]))
}

fn build_reference_node(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    run(build_env
        .test_cargo()
        .args(["build", "--workspace", "--examples"]))?;
    Ok(build_env
        .target_directory()
        .join("debug/examples/reference-node"))
}

/// Creates three releases of the reference node, the test database. The last never becomes healthy.
fn mint_releases(
    build_env: &BuildEnv,
    manager: &str,
) -> Result<Vec<(&'static str, PathBuf)>, Failure> {
    let node = build_reference_node(build_env)?;
    let out = build_env.target_directory().join("hosts").join(manager);
    fs::create_dir_all(&out).map_err(error_at(out.display()))?;
    let releases = [
        ("1.0.0", "none"),
        ("1.1.0", "none"),
        ("1.2.0", "never-healthy"),
    ];
    let results = releases.map(|(version, fault)| {
        let path = out.join(version);
        mint(&node, version, fault, &path).map(|()| (version, path))
    });
    results.into_iter().collect()
}

/// Runs `reference-node mint`, which writes a copy of that binary with the given version and fault
/// to `out`.
fn mint(node: &Path, version: &str, fault: &str, out: &Path) -> Result<(), Failure> {
    let mut mint = Command::new(node);
    mint.args(["mint", "--version", version, "--fault", fault, "--out"]);
    run(mint.arg(out))
}
