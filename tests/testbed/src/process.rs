//! Finds database processes in `/proc`, and reads their start times and executables. The functions
//! are read-only and blocking, so call them from a dedicated thread.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};

/// How long a process that does not match is rechecked. Between `fork` and `exec`, a new database
/// shows its parent's command line, but only for far less than this.
const RECHECK_FOR_MS: u64 = 1_000;

/// How much of a command line is searched for a data directory.
const COMMAND_LINE_BYTES_MAX: usize = 8 << 10;

/// The subcommand of the built-in supervisor. Its command line may repeat the database's arguments,
/// so it must be excluded.
const SUPERVISOR_SUBCOMMAND: &str = "run-database";

/// Identifies a process by PID and start time, because a PID alone can be reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessInstance {
    pub pid: u32,
    /// In clock ticks since boot.
    pub start_ticks: u64,
}

/// Finds the processes that use the given data directories.
#[derive(Debug)]
pub struct Scanner {
    data_dirs: Vec<PathBuf>,
    /// The PIDs that have not matched a watched directory, with the time at which each was first
    /// seen.
    unmatched: BTreeMap<u32, u64>,
}

impl Scanner {
    pub fn new(data_dirs: Vec<PathBuf>) -> Self {
        Self {
            data_dirs,
            unmatched: BTreeMap::new(),
        }
    }

    /// Returns every process that uses a watched directory, with that directory's index. Costs one
    /// directory listing, plus small reads for new and matching processes.
    pub fn scan(&mut self, now_ms: u64) -> io::Result<Vec<(usize, ProcessInstance)>> {
        let mut processes = Vec::new();
        let mut unmatched = BTreeMap::new();
        for entry in fs::read_dir("/proc")? {
            let Some(pid) = entry?
                .file_name()
                .to_str()
                .and_then(|name| name.parse::<u32>().ok())
            else {
                continue;
            };
            // Stop reading the command line of a process that has not matched for long enough.
            let first_seen_ms = self.unmatched.get(&pid).copied().unwrap_or(now_ms);
            if self.unmatched.contains_key(&pid)
                && now_ms.saturating_sub(first_seen_ms) > RECHECK_FOR_MS
            {
                unmatched.insert(pid, first_seen_ms);
                continue;
            }
            match (self.directory_of(pid), instance(pid)) {
                (Some(index), Some(instance)) => processes.push((index, instance)),
                _ => {
                    unmatched.insert(pid, first_seen_ms);
                }
            }
        }
        self.unmatched = unmatched;
        Ok(processes)
    }

    /// Returns the index of the watched directory that the process uses, if any.
    fn directory_of(&self, pid: u32) -> Option<usize> {
        // Read only once. Across an `exec`, two reads would return parts of two command lines.
        let mut bytes = [0; COMMAND_LINE_BYTES_MAX];
        let mut file = File::open(format!("/proc/{pid}/cmdline")).ok()?;
        let length = file.read(&mut bytes).ok()?;
        let text = String::from_utf8_lossy(&bytes[..length]);
        // Skip a rehearsal. It has the database's arguments but runs from a private tmpfs.
        if text.starts_with("/dev/shm/") {
            return None;
        }
        let arguments: Vec<&str> = text.split('\0').collect();
        self.data_dirs
            .iter()
            .position(|data_dir| uses_data_dir(&arguments, data_dir))
    }
}

/// Returns the process that currently has this PID, or `None` if there is none or it is a zombie.
pub fn instance(pid: u32) -> Option<ProcessInstance> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses can contain any character, so split at the last closing parenthesis.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    let state = fields.next()?;
    // proc(5): the state is field 3, the start time is field 22.
    let start_ticks = fields.nth(18)?.parse().ok()?;
    (!matches!(state, "Z" | "X")).then_some(ProcessInstance { pid, start_ticks })
}

/// Returns a process's start time in microseconds since boot. The resolution is one clock tick, 10
/// ms on Linux.
pub fn start_boot_us(instance: ProcessInstance) -> u64 {
    instance.start_ticks * 1_000_000 / rustix::param::clock_ticks_per_second()
}

/// Opens a process's executable, even if its path has since been replaced or removed.
pub fn open_executable(pid: u32) -> io::Result<File> {
    File::open(format!("/proc/{pid}/exe"))
}

/// Returns the hex SHA-256 digest of `file`.
pub fn digest(mut file: File) -> io::Result<String> {
    // On a processor without SHA instructions, AWS-LC is faster than `sha2`.
    let mut hasher = Context::new(&SHA256);
    let mut chunk = vec![0; 256 * 1024];
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok(hex::encode(hasher.finish())),
            length => hasher.update(&chunk[..length]),
        }
    }
}

/// Returns whether a command line belongs to a database that uses `data_dir`.
fn uses_data_dir(arguments: &[&str], data_dir: &Path) -> bool {
    let is_dir = |text: &str| Path::new(text) == data_dir;
    let as_separate_argument = arguments.windows(2).any(|pair| {
        matches!(pair, [flag, value] if matches!(*flag, "-d" | "--data-dir") && is_dir(value))
    });
    let as_joined_argument = || {
        arguments
            .iter()
            .any(|argument| argument.strip_prefix("--data-dir=").is_some_and(is_dir))
    };
    (as_separate_argument || as_joined_argument())
        && arguments.get(1) != Some(&SUPERVISOR_SUBCOMMAND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_data_directory_in_command_line() {
        let dir = Path::new("/data/n1");
        assert!(uses_data_dir(&["node", "-p", "1", "-d", "/data/n1"], dir));
        assert!(uses_data_dir(
            &["node", "--data-dir", "/data/n1", "--port", "1"],
            dir
        ));
        assert!(uses_data_dir(&["node", "--data-dir=/data/n1"], dir));
        assert!(!uses_data_dir(&["node", "--data-dir", "/data/n10"], dir));
        assert!(!uses_data_dir(&["node", "--config", "/data/n1"], dir));
        assert!(!uses_data_dir(
            &[
                "aegis-updates",
                "run-database",
                "--",
                "node",
                "-d",
                "/data/n1"
            ],
            dir
        ));
    }

    #[test]
    fn reads_start_time_and_digest_of_current_process() {
        let pid = std::process::id();
        let instance = instance(pid).expect("the current process should exist");
        assert!(start_boot_us(instance) > 0);
        let proc_digest =
            digest(open_executable(pid).expect("open /proc/PID/exe")).expect("hash /proc/PID/exe");
        let file = File::open(std::env::current_exe().expect("find the test binary"))
            .expect("open the test binary");
        assert_eq!(proc_digest, digest(file).expect("hash the test binary"));
    }

    #[test]
    fn zombie_counts_as_exited() {
        let mut child = std::process::Command::new("true")
            .spawn()
            .expect("spawn `true`");
        let mut attempts = 0_u64;
        while instance(child.id()).is_some() {
            attempts += 1;
            assert!(attempts < 10_000_000, "`true` did not exit");
            std::thread::yield_now();
        }
        child.wait().expect("reap the child");
    }
}
