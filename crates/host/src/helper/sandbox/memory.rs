//! Finds out how much memory is free for a trial, which runs a second database beside the live one.

use std::fs;
use std::path::Path;

use aegis_updates_host_os::proc;
use procfs::{Current as _, Meminfo};

/// Returns the memory that a trial can use, within the limits of this process's control groups.
pub(crate) fn available_memory() -> Option<u64> {
    let group = proc::control_group(std::process::id()).unwrap_or_default();
    let root = Path::new("/sys/fs/cgroup");
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    let free_in_groups = groups.filter_map(|group| free_in_group(&root.join(group)));
    let free_on_host = Meminfo::current().ok().and_then(|it| it.mem_available);
    free_in_groups.chain(free_on_host).min()
}

/// Returns what a control group with a memory limit has left. Cached files do not count as used.
fn free_in_group(group: &Path) -> Option<u64> {
    let read = |name| fs::read_to_string(group.join(name)).ok();
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let limit = number(&read("memory.max")?)?;
    let used = number(&read("memory.current")?)?;
    let stat = read("memory.stat")?;
    let cached: u64 = stat
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(name, _)| matches!(*name, "active_file" | "inactive_file"))
        .filter_map(|(_, bytes)| number(bytes))
        .sum();
    Some(limit.saturating_sub(used.saturating_sub(cached)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_group_limit_counts_cached_files_as_free() {
        let group = tempfile::tempdir().unwrap();
        let write = |name, text| fs::write(group.path().join(name), text).unwrap();
        write("memory.current", "900\n");
        write(
            "memory.stat",
            "anon 600\ninactive_file 200\nactive_file 100\n",
        );
        write("memory.max", "max\n");
        assert_eq!(free_in_group(group.path()), None);
        write("memory.max", "1000\n");
        assert_eq!(free_in_group(group.path()), Some(400));
    }

    #[test]
    fn available_memory_is_in_bytes() {
        assert!(available_memory() > Some(64 << 20));
    }
}
