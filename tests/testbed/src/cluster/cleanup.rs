//! Kills every process of a test cluster. This includes the databases and their supervisor
//! processes, which outlive their daemons by design.
//!
//! A process belongs to the cluster if its command line, executable or working directory refers to
//! the cluster's own temporary directory.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};

/// A supervisor may start another database between a scan and its own death, so several rounds may
/// be needed.
const ROUNDS_MAX: u32 = 100;

/// Sends SIGKILL to every process that uses `root`, and repeats until `/proc` lists none or
/// `ROUNDS_MAX` is reached.
pub fn kill_processes_under(root: &Path) {
    for _ in 0..ROUNDS_MAX {
        let pids = processes_under(root);
        if pids.is_empty() {
            return;
        }
        for pid in pids {
            if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
                // The process may have exited already.
                let _ = kill_process(pid, Signal::KILL);
            }
        }
        std::thread::yield_now();
    }
}

/// Returns the live processes that use `root`, except the current one.
pub fn processes_under(root: &Path) -> Vec<u32> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let pids = entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| *pid != std::process::id() && uses_directory(*pid, root))
        .collect()
}

fn uses_directory(pid: u32, root: &Path) -> bool {
    let alive = super::super::process::instance(pid).is_some();
    let links_into_root = |name: &str| {
        fs::read_link(format!("/proc/{pid}/{name}")).is_ok_and(|path| path.starts_with(root))
    };
    let in_command_line = || {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let arguments = String::from_utf8_lossy(&line).into_owned();
        let root = root.to_string_lossy();
        arguments
            .split('\0')
            .any(|argument| argument.contains(&*root))
    };
    alive && (links_into_root("exe") || links_into_root("cwd") || in_command_line())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kills_only_processes_using_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let mut inside = std::process::Command::new("sleep")
            .arg("60")
            .current_dir(root.path())
            .spawn()
            .unwrap();
        let mut other = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        assert_eq!(processes_under(root.path()), [inside.id()]);
        kill_processes_under(root.path());
        assert!(!inside.wait().unwrap().success());
        assert!(other.try_wait().unwrap().is_none());
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
