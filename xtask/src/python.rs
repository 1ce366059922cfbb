//! Installs the Python packages that tests use into a virtual environment in the user's cache
//! directory.
//!
//! `tests/fuzz` runs the API fuzzer schemathesis against a live daemon, and python-tuf checks that
//! our release repositories interoperate with another implementation of The Update Framework (TUF).
//! `tests/e2e/generated_clients` runs openapi-python-client.
//!
//! `python.txt` pins the versions. If the installation fails, only those tests fail.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell::{Failure, error_at, optional, run, succeeds};

const REQUIREMENTS_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python.txt");
/// Marker file, written last. A directory without it is an incomplete installation.
const READY_MARKER: &str = "ready";

/// Environment variable that gives tests the path to the interpreter.
pub const ENV_VAR: &str = "TESTED_PYTHON";

/// Returns the interpreter of the virtual environment, creating it if necessary. If that fails,
/// prints the reason and returns `None`.
pub fn program() -> Option<PathBuf> {
    let pinned = fs::read_to_string(REQUIREMENTS_PATH).ok()?;
    let mut hasher = DefaultHasher::new();
    pinned.hash(&mut hasher);
    let directory = aegis_updates_rocksdb_build::cache_home().ok()?;
    let directory = directory
        .join("aegis-updates")
        .join(format!("python-{:016x}", hasher.finish()));
    let program = directory.join("bin/python3");
    if directory.join(READY_MARKER).is_file() {
        return Some(program);
    }
    optional("the Python packages", install(&directory)).map(|()| program)
}

fn install(directory: &Path) -> Result<(), Failure> {
    if !succeeds(Command::new("python3").args(["-m", "venv", "--help"])) {
        return Err(Failure(
            "python3 with the venv module is not available".to_owned(),
        ));
    }
    if directory.exists() {
        fs::remove_dir_all(directory).map_err(error_at(directory.display()))?;
    }
    let run_to_stderr = |command: &mut Command| run(command.stdout(std::io::stderr()));
    run_to_stderr(Command::new("python3").args(["-m", "venv"]).arg(directory))?;
    run_to_stderr(
        Command::new(directory.join("bin/pip"))
            .args(["install", "--quiet", "--disable-pip-version-check"])
            // Fail quickly if there is no network.
            .args(["--retries", "1", "--timeout", "20"])
            .args(["--requirement", REQUIREMENTS_PATH]),
    )?;
    let ready = directory.join(READY_MARKER);
    fs::write(&ready, "").map_err(error_at(ready.display()))
}

#[cfg(test)]
mod tests {
    use super::REQUIREMENTS_PATH;

    #[test]
    fn every_version_is_pinned() {
        let pinned = std::fs::read_to_string(REQUIREMENTS_PATH).unwrap();
        assert!(pinned.lines().all(|line| line.contains("==")));
    }
}
