//! Installs the tested versions of etcd and Valkey from conda-forge into the user's cache directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell::{Failure, run, succeeds};

/// Environment variable that gives tests the directory with `PACKAGE-VERSION/bin`.
pub const ENV_VAR: &str = "TESTED_DATABASES";

const PACKAGES: [(&str, &str); 5] = [
    ("etcd", "3.3.15"),
    ("etcd", "3.4.15"),
    ("etcd", "3.4.16"),
    ("valkey-server", "9.0.3"),
    ("valkey-server", "9.1.0"),
];

/// Installs the missing packages, and returns their parent directory.
pub fn ensure_installed() -> Result<PathBuf, Failure> {
    let directory = aegis_updates_rocksdb_build::cache_home()?.join("aegis-updates/field");
    for (package, version) in PACKAGES {
        let prefix = directory.join(format!("{package}-{version}"));
        if !prefix.join("bin").join(package).is_file() {
            install(package, version, &prefix)?;
        }
    }
    Ok(directory)
}

pub fn install(package: &str, version: &str, prefix: &Path) -> Result<(), Failure> {
    if !succeeds(Command::new("micromamba").arg("--version")) {
        return Err(Failure(format!(
            "{package} {version} comes from conda-forge; install `micromamba` and add it to PATH"
        )));
    }
    run(Command::new("micromamba")
        .args(["create", "--yes", "--quiet", "--channel", "conda-forge"])
        .arg("--prefix")
        .arg(prefix)
        .arg(format!("{package}={version}"))
        .stdout(std::io::stderr()))
}
