//! `cargo xtask lab systemd|pm2 [--aegis|--data]`: tests rolling updates of databases that already
//! run under a process manager.
//!
//! The lab is three hosts on this machine, each with its own systemd. This module builds the Debian
//! package and the releases. The scenario is in `tests/lab/kept.sh`. It uses a small test database,
//! or the real `aegis-server` with `--aegis`. `--data` runs a data integrity test instead.
//!
//! `cargo xtask lab setups` runs the tests of wrappers, links and other host setups on one host.
//! With `--systemd-257`, the host runs Debian 13's systemd instead of the machine's.
//! `cargo xtask lab upgrade` upgrades hosts that the previous release's package set up and rolled.
//! `cargo xtask lab balancers` tests that clients behind the waiting examples keep their data.
//! `cargo xtask lab ansible` tests the Ansible role.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::aegis_server::{NEW, OLD, ensure_server};
use crate::lab_setup::{lab_env, package_to_test};
use crate::released::{self, PREVIOUS};
use crate::setup::BuildEnv;
use crate::shell::{Failure, error_at, run};
use crate::{newer_systemd, packages, selection};

/// Debian installs ufw disabled. The tests enable it only on the lab's hosts.
const UFW: packages::Tool = ("ufw", "ufw");

const SSH_SERVER: packages::Tool = ("sshd", "openssh-server");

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
            return run_tests(&format!("lab {manager} --data"), &lab_env()?);
        }
        ["setups"] => return test_setups(&lab_env()?),
        ["setups", "--systemd-257"] => {
            let mut build_env = lab_env()?;
            let systemd = newer_systemd::directory(&build_env)?;
            build_env.add_program(newer_systemd::LAB_VAR, Some(systemd));
            return test_setups(&build_env);
        }
        ["upgrade"] => return test_package_upgrade(),
        ["balancers"] => return test_waiting_balancers(),
        ["ansible"] => return test_ansible_role(),
        _ => {
            return Err(Failure(
                "usage: cargo xtask lab setups [--systemd-257]|upgrade|balancers|ansible, or cargo xtask lab systemd|pm2 [--aegis | --data]"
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
    let mut script = lab_script(&build_env, "kept.sh");
    build_env.set_env(&mut script);
    script.arg(manager).arg(package);
    for (version, path) in releases {
        script.arg(format!("{version}={}", path.display()));
    }
    run(&mut script)
}

fn test_setups(build_env: &BuildEnv) -> Result<(), Failure> {
    packages::install_missing(&[UFW, PYTHON_REQUESTS, SSH_SERVER])?;
    run_tests("lab setups", build_env)
}

fn test_package_upgrade() -> Result<(), Failure> {
    let build_env = lab_env()?;
    let previous = released::package(&build_env, PREVIOUS)?;
    run(lab_script(&build_env, "upgrade.sh")
        .arg(&previous)
        .arg(package_to_test(&build_env)?)
        .arg(ensure_server(&build_env, OLD)?)
        .arg(ensure_server(&build_env, NEW)?))?;
    run(selection::row("lab upgrade")?
        .test_command(&build_env)?
        .env("PREVIOUS_PACKAGE", previous))
}

fn test_waiting_balancers() -> Result<(), Failure> {
    let build_env = lab_env()?;
    run(lab_script(&build_env, "waiting_balancers.sh")
        .arg(package_to_test(&build_env)?)
        .arg(ensure_server(&build_env, OLD)?)
        .arg(ensure_server(&build_env, NEW)?))
}

fn test_ansible_role() -> Result<(), Failure> {
    packages::install_missing(&[("ansible-playbook", "ansible-core"), SSH_SERVER])?;
    let build_env = lab_env()?;
    let package = package_to_test(&build_env)?;
    run(lab_script(&build_env, "ansible.sh")
        .arg(&package)
        .arg(build_reference_node(&build_env)?))?;
    run(lab_script(&build_env, "ansible_upgrade.sh")
        .args([released::package(&build_env, PREVIOUS)?, package])
        .arg(ensure_server(&build_env, OLD)?))
}

/// Returns the command that runs a script in `tests/lab`.
fn lab_script(build_env: &BuildEnv, name: &str) -> Command {
    let mut bash = Command::new("bash");
    bash.arg(build_env.workspace().join("tests/lab").join(name));
    bash
}

/// Runs a command's end-to-end tests, which install the package. The tests share the lab's
/// addresses, so they run one at a time.
fn run_tests(command: &str, build_env: &BuildEnv) -> Result<(), Failure> {
    let mut tests = selection::row(command)?.test_command(build_env)?;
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
