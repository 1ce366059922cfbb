//! Reads the CPU time and the memory of running processes from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

/// Measures the CPU time of processes in nanoseconds, where `/proc/PID/stat` counts in units of 10 ms.
pub struct CpuMeter {
    pids: Vec<u32>,
    at_start: BTreeMap<PathBuf, u64>,
}

impl CpuMeter {
    pub fn start(pids: &[u32]) -> Self {
        Self {
            pids: pids.to_vec(),
            at_start: thread_times_ns(pids),
        }
    }

    /// Returns the time used since the start. It omits the threads that have exited, which in a
    /// daemon's pool happens only after ten idle seconds.
    pub fn used(&self) -> Duration {
        let threads = thread_times_ns(&self.pids).into_iter();
        let used = threads.map(|(thread, ns)| ns - self.at_start.get(&thread).unwrap_or(&0));
        Duration::from_nanos(used.sum())
    }
}

fn thread_times_ns(pids: &[u32]) -> BTreeMap<PathBuf, u64> {
    let list = |pid| fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let with_time = |thread: PathBuf| {
        let text = fs::read_to_string(thread.join("schedstat")).ok()?;
        let ns = text.split(' ').next().unwrap().parse().unwrap();
        Some((thread, ns))
    };
    let threads = pids.iter().flat_map(list).flatten();
    threads.filter_map(|it| with_time(it.path())).collect()
}

/// Returns a field of `/proc/PID/status`, in KiB.
pub fn memory_kib(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Lowers the field `VmHWM`, the peak resident size, to the current size.
pub fn reset_peak_memory(pid: u32) {
    fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
}
