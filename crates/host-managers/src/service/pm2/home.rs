//! Finds PM2's home directory if it is neither configured nor detected.

use std::path::PathBuf;

/// Returns the default `PM2_HOME` of `user`, or of the daemon's user. Blocking.
pub fn default_pm2_home(user: Option<&str>) -> Option<PathBuf> {
    let home = match user {
        None => std::env::var_os("HOME")?.into(),
        Some(user) => {
            let entry = command_output("getent", &["passwd", user])?;
            // The sixth field of a passwd entry is the home directory.
            PathBuf::from(entry.split(':').nth(5)?)
        }
    };
    Some(home.join(".pm2"))
}

/// Runs a command and returns its trimmed standard output if it succeeds.
fn command_output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = std::process::Command::new(program).args(arguments).output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
