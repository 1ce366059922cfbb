//! Prepares the command that launches a daemon. The caller chooses the build and any wrapper, such
//! as `nsenter` or `strace`, and owns the process.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// Makes `command` run the daemon with `config.toml` in the host's directory.
pub fn serve(command: &mut Command, host: &Path) {
    command
        .args(["serve", "--config"])
        .arg(host.join("config.toml"))
        .stdin(Stdio::null());
}

/// Like [`serve`], and appends the output to `daemon.log` in that directory.
pub fn serve_with_log(command: &mut Command, host: &Path) -> io::Result<()> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(host.join("daemon.log"))?;
    serve(command.stdout(log.try_clone()?).stderr(log), host);
    Ok(())
}
