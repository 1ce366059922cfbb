//! Lets the supervisor switch to a newly installed aegis-updates binary.
//!
//! The supervisor outlives daemon restarts, so a package upgrade would otherwise never reach it. It
//! uses `exec`, which keeps its PID: the database remains its child, and anything that monitors
//! either process sees no change.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// Returns the path that this process was started from, if it is absolute and a different file is
/// now installed there. Blocking.
pub(crate) fn replaced_executable() -> Option<PathBuf> {
    let program = PathBuf::from(std::env::args_os().next()?);
    let file_id = |path: &Path| {
        let metadata = fs::metadata(path).ok()?;
        Some((metadata.dev(), metadata.ino()))
    };
    let (running, installed) = (file_id(Path::new("/proc/self/exe"))?, file_id(&program)?);
    (program.is_absolute() && running != installed).then_some(program)
}

/// Replaces this process with `program`, keeping the arguments. Returns only on failure.
pub(crate) fn exec(program: &Path) -> io::Error {
    let arguments = std::env::args_os().skip(1);
    Command::new(program).args(arguments).exec()
}
