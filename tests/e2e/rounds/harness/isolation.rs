//! Runs a test of this binary in new network, mount and PID namespaces. Its firewall rules, mounts
//! and signals therefore reach nothing else, and its processes end with it.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

use super::hosts::run_tool;

const DIRECTORY_VARIABLE: &str = "ISOLATED_DIRECTORY";

/// Returns the command that runs an ignored test, with its output in `round.log`.
pub fn command(test: &str, directory: &Path) -> Command {
    let log = File::create(directory.join("round.log")).unwrap();
    let mut command = Command::new("unshare");
    command
        .args([
            "--net",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
        ])
        // The shell stays as process 1, to reap orphans.
        .args(["sh", "-c", r#""$@"; exit $?"#, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test, "--ignored", "--nocapture", "--quiet"])
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .kill_on_drop(true);
    // The namespace cannot reach a proxy.
    for (name, _) in std::env::vars().filter(|(name, _)| name.to_lowercase().ends_with("_proxy")) {
        command.env_remove(name);
    }
    command
}

/// Runs the calling test again in its own namespaces. Returns an empty directory in that run, and
/// `None` in the first one, once the second has passed.
pub async fn rerun(test: &str, limit: Duration, variables: &[(&str, &str)]) -> Option<PathBuf> {
    if let Some(directory) = std::env::var_os(DIRECTORY_VARIABLE) {
        enter();
        return Some(directory.into());
    }
    let directory = directory("isolated-");
    let mut command = command(test, directory.path());
    command.env(DIRECTORY_VARIABLE, directory.path());
    command.envs(variables.iter().copied());
    let exit = timeout(limit, command.status()).await;
    let log = fs::read_to_string(directory.path().join("round.log")).unwrap();
    // The exit status is also 0 if no test has this name.
    if !log.contains("test result: ok. 1 passed") {
        let kept = keep(directory).await;
        panic!("{log}\n{exit:?}\nfiles kept in: {}", kept.display());
    }
    None
}

/// Checks that [`command`] started this process, and enables its network.
pub fn enter() {
    assert!(
        rustix::process::getppid().is_some_and(|parent| parent.is_init()),
        "a round needs its own namespaces"
    );
    run_tool("ip", &["link", "set", "lo", "up"]);
}

pub fn directory(prefix: &str) -> TempDir {
    let directory = tempfile::Builder::new().prefix(prefix).tempdir().unwrap();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).unwrap();
    directory
}

/// Keeps the logs and the data, but not the many copies of the server.
pub async fn keep(directory: TempDir) -> PathBuf {
    let kept = directory.keep();
    let _ = Command::new("find")
        .arg(&kept)
        .args(["-type", "f", "-size", "+8M", "-delete"])
        .status()
        .await;
    kept
}
