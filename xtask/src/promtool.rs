//! Unpacks `promtool`, which evaluates the shipped alerts, from Debian's package into the user's
//! cache directory. Installing the package would start a Prometheus server.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::shell::{Failure, error_at, run, succeeds};

/// Environment variable that gives tests the path to the binary.
pub const ENV_VAR: &str = "TESTED_PROMTOOL";

/// Returns the path to the binary, downloading it unless `ENV_VAR` names one.
pub fn program() -> Result<PathBuf, Failure> {
    if let Some(program) = std::env::var_os(ENV_VAR) {
        return Ok(program.into());
    }
    let program = aegis_updates_rocksdb_build::cache_home()?.join("aegis-updates/promtool");
    if !program.is_file() {
        let scratch = program.with_extension(std::process::id().to_string());
        let result = unpack(&scratch, &program);
        let _ = fs::remove_dir_all(&scratch);
        result.map_err(error_at(format!(
            "cannot download promtool; set {ENV_VAR} to its path"
        )))?;
    }
    Ok(program)
}

fn unpack(scratch: &Path, program: &Path) -> Result<(), Failure> {
    // Private package lists need neither root nor apt's shared locks, and the machine's own may be
    // missing or outdated.
    let lists = scratch.join("lists");
    fs::create_dir_all(lists.join("partial")).map_err(error_at(lists.display()))?;
    let apt_get = || {
        let mut command = Command::new("apt-get");
        command.current_dir(scratch);
        command.args(["-o", &format!("Dir::State::Lists={}", lists.display())]);
        command.args(["-o", &format!("Dir::Cache={}", scratch.display())]);
        command
    };
    run(apt_get().arg("update"))?;
    // Newer releases of Debian package it separately.
    if !succeeds(apt_get().args(["download", "promtool"])) {
        run(apt_get().args(["download", "prometheus"]))?;
    }
    run(Command::new("sh")
        .current_dir(scratch)
        .args(["-c", "dpkg-deb --extract ./*.deb files"]))?;
    fs::rename(scratch.join("files/usr/bin/promtool"), program).map_err(error_at(program.display()))
}
