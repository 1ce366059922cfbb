//! Finds and signals processes. `/proc` shows only the round's own PID namespace.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};

/// The unit of the times in `/proc`.
const TICK_MS: u64 = 10;

struct Process {
    pid: i32,
    parent: i32,
    is_frozen: bool,
    arguments: Vec<String>,
}

impl Process {
    fn read(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        Some(Self {
            pid,
            is_frozen: stat.rsplit_once(") ")?.1.starts_with('T'),
            parent: stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?,
            arguments: command_line.split('\0').map(str::to_owned).collect(),
        })
    }

    fn has_argument(&self, argument: &str) -> bool {
        self.arguments.iter().any(|word| word == argument)
    }
}

fn all() -> Vec<Process> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter_map(Process::read).collect()
}

/// Returns the live database on this directory. A rehearsal has the same arguments, but runs in
/// another network namespace.
pub fn database(data_dir: &Path) -> Option<i32> {
    database_in(data_dir, Path::new("/proc/self/ns/net"))
}

/// Returns the database that runs on this directory in the given network namespace.
pub fn database_in(data_dir: &Path, namespace: &Path) -> Option<i32> {
    database_with(data_dir.to_str().unwrap(), namespace)
}

/// Returns the database that has this argument, in the given network namespace.
pub fn database_with(argument: &str, namespace: &Path) -> Option<i32> {
    let inode = |path: &Path| fs::metadata(path).map(|file| file.ino()).ok();
    let is_database = |process: &Process| {
        process.has_argument(argument)
            && process
                .arguments
                .get(1)
                .is_some_and(|first| first == "--host")
            && inode(format!("/proc/{}/ns/net", process.pid).as_ref()) == inode(namespace)
    };
    all()
        .into_iter()
        .find(is_database)
        .map(|process| process.pid)
}

/// Returns the ID of each process that was started with `--name NAME` first, as etcd is, and whether
/// a signal has frozen it.
pub fn by_name() -> BTreeMap<String, (i32, bool)> {
    let named = all()
        .into_iter()
        .filter_map(|process| match &process.arguments[..] {
            [_, flag, name, ..] if flag == "--name" => {
                Some((name.clone(), (process.pid, process.is_frozen)))
            }
            _ => None,
        });
    named.collect()
}

/// Returns a host's `data-helper` processes that are write listeners, or those that are not. A listener
/// holds its firewall rules through an `nft` child process.
pub fn helpers(host: &Path, listeners: bool) -> Vec<i32> {
    let processes = all();
    let is_listener = |helper: &Process| {
        let mut children = processes.iter().filter(|child| child.parent == helper.pid);
        children.any(|child| child.arguments[0].ends_with("nft"))
    };
    let helpers = processes
        .iter()
        .filter(|process| process.has_argument("data-helper"))
        .filter(|process| {
            process
                .arguments
                .iter()
                .any(|job| Path::new(job).starts_with(host))
        });
    helpers
        .filter(|helper| is_listener(helper) == listeners)
        .map(|helper| helper.pid)
        .collect()
}

/// Returns whether the process still existed.
pub fn signal(pid: i32, signal: Signal) -> bool {
    kill_process(Pid::from_raw(pid).unwrap(), signal).is_ok()
}

/// Returns how long ago the process started.
pub fn age(pid: i32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let ticks: u64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
    let now = Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?;
    Some(now.saturating_sub(Duration::from_millis(ticks * TICK_MS)))
}

/// Returns whether one of these signals awaits delivery, or `None` if the process has gone.
pub fn has_pending(pid: i32, signals: &[Signal]) -> Option<bool> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let mask = status.lines().find_map(|it| it.strip_prefix("ShdPnd:"))?;
    let mask = u64::from_str_radix(mask.trim(), 16).ok()?;
    Some(
        signals
            .iter()
            .any(|it| mask & (1 << (it.as_raw() - 1)) != 0),
    )
}
