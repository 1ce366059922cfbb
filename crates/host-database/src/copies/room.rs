//! Checks that copies fit on the disk, which the nodes of one machine may share. All functions block.
//!
//! A trial locks the directory that holds the stores for as long as its scratch copy exists. If
//! space is short the lock is exclusive, so the nodes take turns.

use std::fs::{File, TryLockError};
use std::time::Duration;

use aegis_updates_host_os::free_space;
use aegis_updates_model::data::error::DataError;

use super::{DataDir, Store};

/// Left free for the live database's own writes.
const RESERVE_BYTES: u64 = 64 << 20;
/// With room for this many copies, a rehearsal runs beside those of other nodes.
const AMPLE_COPIES: u64 = 16;
const LOCK_INTERVAL: Duration = Duration::from_millis(100);
/// Five minutes. Any user can lock a directory, so the wait must end.
const LOCK_ATTEMPTS: usize = 3_000;

/// Checks that a scratch copy with `extra_bytes` beside the data fits, and returns the lock to hold
/// until it is removed. A node that is not serving waits only if it would otherwise fail.
pub fn reserve_scratch(
    data: &DataDir,
    store: &Store,
    extra_bytes: u64,
    is_serving: bool,
    is_wanted: &dyn Fn() -> bool,
) -> Result<File, DataError> {
    let lock = store.open_parent()?;
    let copies = if is_serving { AMPLE_COPIES } else { 1 };
    let fits = check_room(data, store, copies, copies * extra_bytes).is_ok();
    if !fits || lock.try_lock_shared().is_err() && is_serving {
        wait_for(&lock, is_wanted);
        check_room(data, store, 1, extra_bytes)?;
    }
    Ok(lock)
}

/// Fails unless this many copies fit, if necessary after the trials of other nodes have ended.
pub fn wait_for_room(
    data: &DataDir,
    store: &Store,
    copies: u64,
    is_wanted: &dyn Fn() -> bool,
) -> Result<(), DataError> {
    match check_room(data, store, copies, 0) {
        Err(DataError::NoRoom { .. }) => {
            let lock = store.open_parent()?;
            wait_for(&lock, is_wanted);
            check_room(data, store, copies, 0)
        }
        result => result,
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the helper process has nothing else to do"
)]
fn wait_for(lock: &File, is_wanted: &dyn Fn() -> bool) {
    for _ in 0..LOCK_ATTEMPTS {
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) if is_wanted() => std::thread::sleep(LOCK_INTERVAL),
            _ => return,
        }
    }
}

/// Fails unless this many copies of the live data fit, together with `extra_bytes`.
///
/// A reflink counts at its full size. It shares blocks only until the database rewrites the file,
/// which Aegis does at every start.
pub fn check_room(
    data: &DataDir,
    store: &Store,
    copies: u64,
    extra_bytes: u64,
) -> Result<(), DataError> {
    store.remove_scratch()?;
    let bytes = data.disk_usage()?;
    let needed_bytes = bytes
        .saturating_mul(copies)
        .saturating_add(RESERVE_BYTES + extra_bytes);
    let free = free_space(data.path()).map_err(|error| DataError::failed(error.to_string()))?;
    if free.bytes >= needed_bytes {
        return Ok(());
    }
    Err(DataError::NoRoom {
        needed_bytes,
        free_bytes: free.bytes,
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    #[ignore = "needs root: cargo xtask test --real"]
    fn node_waits_for_the_scratch_copy_of_another_node() {
        let directory = tempfile::tempdir().unwrap();
        let shell = |script| run_shell(directory.path(), script);
        shell("mkdir disk; mount -t tmpfs -o size=100m,mode=755 tmpfs disk");
        shell("for n in a b; do mkdir disk/$n; yes | head -c 10M > disk/$n/keys; done");
        let [first, second] = ["disk/a", "disk/b"].map(|name| {
            let data = DataDir::open(&directory.path().join(name), None).unwrap();
            let store = Store::create(&data, &directory.path().join("daemon")).unwrap();
            (data, store)
        });
        let lock = reserve_scratch(&first.0, &first.1, 0, true, &|| true).unwrap();
        first.1.fill_scratch(&first.0, None).unwrap();
        let at_once = check_room(&second.0, &second.1, 1, 0);
        let end_first_trial = || first.1.remove_scratch().is_ok() && lock.unlock().is_ok();
        let in_turn = reserve_scratch(&second.0, &second.1, 0, true, &end_first_trial);
        shell("umount --lazy disk");
        assert!(matches!(at_once, Err(DataError::NoRoom { .. })));
        in_turn.unwrap();
    }

    fn run_shell(directory: &std::path::Path, script: &str) {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(directory);
        assert!(command.status().unwrap().success(), "{script}");
    }

    #[test]
    #[ignore = "needs root and mkfs.xfs: cargo xtask test --real"]
    fn reflink_copy_needs_its_full_size() {
        let directory = tempfile::tempdir().unwrap();
        let shell = |script| run_shell(directory.path(), script);
        shell(
            "truncate -s 320M disk; mkfs.xfs -q -m reflink=1 disk; mkdir data
             mount -o loop disk data; fallocate -l 100M data/keys",
        );
        let data = DataDir::open(&directory.path().join("data"), None).unwrap();
        let store = Store::create(&data, &directory.path().join("daemon")).unwrap();
        let results = [0, 1].map(|copies| check_room(&data, &store, copies, 0));
        shell("umount --lazy data");
        assert!(
            matches!(results, [Ok(()), Err(DataError::NoRoom { .. })]),
            "{results:?}"
        );
    }
}
