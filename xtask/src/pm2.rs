//! Installs the PM2 process manager into the user's cache directory, for tests that run a database
//! under it. If the installation fails, those tests fail.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::shell::{Failure, capture_stdout, error_at, optional, run};

const PACKAGE: &str = "pm2@7.1.4";
const NODE_MAJOR_MIN: u32 = 26;

/// Environment variable that gives tests the path to PM2. It must not start with `PM2`, because PM2
/// itself reads such variables.
pub const ENV_VAR: &str = "TESTED_PM2";

/// Returns the path to PM2, installing it if necessary. If that fails, prints the reason and
/// returns `None`.
pub fn program() -> Option<PathBuf> {
    optional("PM2", npm_install(&[PACKAGE])).map(|modules| modules.join(".bin/pm2"))
}

/// Installs `NAME@VERSION` packages into the cache if necessary, and returns their `node_modules`.
pub fn npm_install(packages: &[&str]) -> Result<PathBuf, Failure> {
    require_node()?;
    let directory = aegis_updates_rocksdb_build::cache_home()?
        .join("aegis-updates")
        .join(packages.join("+").replace(['@', '/'], "-"));
    let modules = directory.join("node_modules");
    // npm writes this file after the packages, so an interrupted installation is repeated.
    if !modules.join(".package-lock.json").is_file() {
        fs::create_dir_all(&directory).map_err(error_at(directory.display()))?;
        run(Command::new("npm")
            .args(["install", "--silent", "--no-fund", "--no-audit", "--prefix"])
            .arg(&directory)
            .args(packages)
            .stdout(std::io::stderr()))?;
    }
    Ok(modules)
}

fn require_node() -> Result<(), Failure> {
    let mut node = Command::new("node");
    node.args(["--print", "parseInt(process.versions.node)"]);
    let output = capture_stdout(&mut node).ok();
    let major = output.and_then(|text| text.trim().parse::<u32>().ok());
    if major.is_some_and(|major| major >= NODE_MAJOR_MIN) {
        return Ok(());
    }
    Err(Failure(format!(
        "Node.js {NODE_MAJOR_MIN} or later is not on the PATH; install it from https://nodejs.org"
    )))
}
