//! Reduces the daemon's resident memory after startup. Nearly all the memory of an idle daemon is
//! mapped code, and some of that code runs only during startup.

use std::ptr::with_exposed_provenance_mut;
use std::time::Duration;

use procfs::process::{MMPermissions, MemoryMap, Process};
use rustix::mm::{Advice, madvise};
use tokio::time::sleep;

/// By this time, the daemon has joined the Raft group and found its database.
const STARTUP_DELAY: Duration = Duration::from_secs(15);

pub(crate) async fn trim_after_startup() {
    sleep(STARTUP_DELAY).await;
    if let Err(error) = release_code_pages() {
        tracing::debug!(%error, "failed to release memory used during startup");
    }
}

/// Drops the resident code pages of the binary and its libraries. Pages that are still needed are
/// faulted back in from the page cache.
fn release_code_pages() -> anyhow::Result<()> {
    let maps = Process::myself()?.maps()?;
    for (start, end) in maps.into_iter().filter(is_code).map(|map| map.address) {
        // SAFETY: These mappings are file-backed and never written, so their contents are the same
        // when they are faulted back in.
        #[expect(unsafe_code, reason = "no safe function says it")]
        unsafe {
            madvise(
                with_exposed_provenance_mut(usize::try_from(start)?),
                usize::try_from(end - start)?,
                Advice::LinuxDontNeed,
            )?;
        }
    }
    Ok(())
}

/// Whether the mapping is read-only, executable and backed by a file.
fn is_code(map: &MemoryMap) -> bool {
    let code = MMPermissions::READ | MMPermissions::EXECUTE | MMPermissions::PRIVATE;
    map.perms == code && map.inode != 0
}

#[cfg(test)]
mod tests {
    use procfs::FromRead as _;
    use procfs::process::MemoryMaps;

    use super::*;

    #[test]
    fn releases_only_file_backed_code_pages() {
        for (permissions, inode, expected) in [
            ("r-xp", 7, true),
            ("r--p", 7, false),
            ("rw-p", 7, false),
            ("rwxp", 7, false),
            ("r-xp", 0, false),
        ] {
            let line = format!("5000-7000 {permissions} 00565000 fe:00 {inode}   /a b (deleted)");
            let maps = MemoryMaps::from_read(line.as_bytes()).unwrap();
            assert_eq!(maps.iter().any(is_code), expected, "{line}");
        }
        // This also drops the pages of the running test, which must continue.
        release_code_pages().unwrap();
    }
}
