//! Builds the tested versions of `aegis-server` into the user's cache directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use aegis_updates_rocksdb_build::cache_home;

use crate::setup::BuildEnv;
use crate::shell::{Failure, cargo, error_at, log, run};

pub const OLD: &str = "0.2.6";

pub const NEW: &str = "0.3.0";

/// Environment variable that gives tests the directory with both builds.
pub const ENV_VAR: &str = "TESTED_AEGIS";

/// Builds both versions if they are not cached, and returns the directory that holds them.
pub fn ensure_servers(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    for version in [OLD, NEW] {
        ensure_server(build_env, version)?;
    }
    cache_dir()
}

fn cache_dir() -> Result<PathBuf, Failure> {
    Ok(cache_home()?.join("aegis-updates").join("aegis-server"))
}

/// Returns the path to one version of `aegis-server`, building it if it is not cached.
pub fn ensure_server(build_env: &BuildEnv, version: &str) -> Result<PathBuf, Failure> {
    let root = cache_dir()?.join(version);
    let executable = root.join("bin").join("aegis-server");
    if executable.is_file() {
        return Ok(executable);
    }
    fs::create_dir_all(&root).map_err(error_at(root.display()))?;
    log(format!(
        "building aegis-server {version}, which is not cached yet. This takes a while"
    ));
    run(&mut install_command(
        build_env.target_directory(),
        version,
        &root,
    ))?;
    Ok(executable)
}

/// Returns the `cargo install` command for one version.
///
/// `--locked` is required because one of its dependencies is yanked. Both versions use one target
/// directory, since they share most dependencies. The server is never benchmarked, so optimization
/// is low. Cargo installs the binary last, so a binary that exists is complete.
fn install_command(target_directory: &Path, version: &str, root: &Path) -> Command {
    let mut command = cargo();
    command
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_RELEASE_LTO", "off")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16")
        // Each roll hashes and copies the binary several times.
        .env("CARGO_PROFILE_RELEASE_STRIP", "symbols")
        .args(["install", "aegis-server", "--locked", "--version", version])
        .arg("--root")
        .arg(root)
        .arg("--target-dir")
        .arg(target_directory.join("aegis-server"));
    command
}
