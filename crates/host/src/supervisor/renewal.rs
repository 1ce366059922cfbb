//! A supervisor outlives many daemons, and a package update brings it no new program. It becomes that by itself, as the
//! same process: the database stays its child, and whoever watches either sees no change.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// The file from which this process was started, if another lies there now. Blocking.
pub fn installed_since() -> Option<PathBuf> {
    let program = PathBuf::from(std::env::args_os().next()?);
    let file = |path: &Path| {
        let metadata = fs::metadata(path).ok()?;
        Some((metadata.dev(), metadata.ino()))
    };
    let (runs, lies) = (file(Path::new("/proc/self/exe"))?, file(&program)?);
    (program.is_absolute() && runs != lies).then_some(program)
}

/// Returns only where it cannot be done.
pub fn go_on_as(program: &Path) -> io::Error {
    let arguments = std::env::args_os().skip(1);
    Command::new(program).args(arguments).exec()
}
