//! Runs other programs, and checks what they print.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Runs a command to completion. Panics with its output unless it succeeds.
#[track_caller]
pub fn run_checked(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output
}

/// Returns stderr followed by stdout, with each run of white space as one space. This makes a
/// search independent of where lines wrap.
pub fn words(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Panics with the whole text unless it contains every phrase.
#[track_caller]
pub fn assert_contains(text: &str, phrases: &[&str]) {
    for phrase in phrases {
        assert!(text.contains(phrase), "no `{phrase}` in:\n{text}");
    }
}

/// Like [`assert_contains`], for a program's stdout or stderr.
#[track_caller]
pub fn assert_prints(stream: &[u8], phrases: &[&str]) {
    assert_contains(&String::from_utf8_lossy(stream), phrases);
}

/// A mount point. Dropping it unmounts lazily, so that a panic leaves nothing mounted, and files
/// that were opened through it stay open.
pub struct Mount(pub PathBuf);

impl Mount {
    /// Mounts a tmpfs. This needs root and permission to mount.
    pub fn tmpfs(path: &Path, options: &str) -> Self {
        let arguments = ["-t", "tmpfs", "-o", options, "tmpfs"];
        run_checked(Command::new("mount").args(arguments).arg(path));
        Self(path.to_owned())
    }

    pub fn resize(&self, bytes: usize) {
        let size = format!("remount,size={bytes}");
        run_checked(Command::new("mount").args(["-o", &size]).arg(&self.0));
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}
