//! Installs the PM2 process manager into the user's cache directory, for tests that run a database
//! under it. If the installation fails, those tests fail.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::shell::{error_at, log, run};

const VERSION: &str = "7.0.4";

/// Environment variable that gives tests the path to PM2. It must not start with `PM2`, because PM2
/// itself reads such variables.
pub const ENV_VAR: &str = "TESTED_PM2";

/// Returns the path to PM2, installing it if necessary. If that fails, prints the reason and
/// returns `None`.
pub fn program() -> Option<PathBuf> {
    let directory = aegis_updates_rocksdb_build::cache_home().ok()?;
    let directory = directory
        .join("aegis-updates")
        .join(format!("pm2-{VERSION}"));
    let program = directory.join("node_modules/.bin/pm2");
    if program.is_file() {
        return Some(program);
    }
    let created = fs::create_dir_all(&directory).map_err(error_at(directory.display()));
    let installed = created.and_then(|()| {
        let mut npm = Command::new("npm");
        npm.args(["install", "--silent", "--no-fund", "--no-audit", "--prefix"])
            .arg(&directory)
            .arg(format!("pm2@{VERSION}"));
        run(npm.stdout(std::io::stderr()))
    });
    match installed {
        Ok(()) => Some(program),
        Err(failure) => {
            log(format!(
                "cannot install PM2, so its tests will fail: {failure}"
            ));
            None
        }
    }
}
