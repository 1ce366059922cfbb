//! Unpacks Debian 13's systemd into the user's cache directory, for the lab's hosts.

use std::path::PathBuf;
use std::process::Command;

use crate::packages;
use crate::setup::BuildEnv;
use crate::shell::{Failure, run};

/// Gives the directory to the tests that always run on this systemd.
pub const ENV_VAR: &str = "TESTED_SYSTEMD";
/// Makes every host of `tests/lab/lab.sh` run the systemd of a directory.
pub const LAB_VAR: &str = "LAB_SYSTEMD";

const KEYRING: packages::Tool = (
    "/usr/share/keyrings/debian-archive-keyring.gpg",
    "debian-archive-keyring",
);

/// Returns the directory, downloading the packages if necessary.
pub fn directory(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    let directory = aegis_updates_rocksdb_build::cache_home()?.join("aegis-updates/systemd-257");
    if !directory.is_dir() {
        packages::install_missing(&[KEYRING])?;
        let script = build_env.workspace().join("tests/lab/fetch_systemd.sh");
        run(Command::new("bash").arg(script).arg(&directory))?;
    }
    Ok(directory)
}
