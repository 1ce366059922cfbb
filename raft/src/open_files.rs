//! Divides the process's limit of open files between its listeners and everything else.
//!
//! Anyone who reaches a port can hold connections open. If those could use up the limit, the store,
//! the health probes and the data checks would fail.

use rustix::process::{Resource, getrlimit, setrlimit};

/// The soft limit that a daemon needs. It stays far below the usual hard limit, because child
/// processes inherit it, and some iterate over every descriptor.
const FILES_WANTED: u64 = 8_192;
/// A daemon's four large listeners together get half of its files.
const FILES_PER_CONNECTION: u64 = 8;

/// Raises the soft limit, which is 1,024 under systemd, to what `connections_max` assumes.
pub fn raise_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    let files = usable_files(limit.maximum);
    limit.current = limit.current.map(|current| current.max(files));
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "failed to raise the limit of open files");
    }
}

/// Returns how many connections one listener may hold open.
pub fn connections_max() -> usize {
    connections_within(getrlimit(Resource::Nofile).maximum)
}

fn connections_within(hard_limit: Option<u64>) -> usize {
    (usable_files(hard_limit) / FILES_PER_CONNECTION) as usize
}

fn usable_files(hard_limit: Option<u64>) -> u64 {
    hard_limit.map_or(FILES_WANTED, |limit| limit.min(FILES_WANTED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_hard_limit_reduces_the_connections() {
        assert_eq!(connections_within(None), 1_024);
        assert_eq!(connections_within(Some(524_288)), 1_024);
        assert_eq!(connections_within(Some(1_024)), 128);
    }
}
