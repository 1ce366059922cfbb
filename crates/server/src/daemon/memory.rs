//! Reduces the daemon's resident memory after startup. Nearly all the memory of an idle daemon is
//! mapped code, and some of that code runs only during startup.

use std::ptr::with_exposed_provenance_mut;
use std::time::Duration;
use std::{fs, io};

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
fn release_code_pages() -> io::Result<()> {
    let maps = fs::read_to_string("/proc/self/maps")?;
    for (start, length) in maps.lines().filter_map(parse_code_mapping) {
        // SAFETY: These mappings are file-backed and never written, so their contents are the same
        // when they are faulted back in.
        #[expect(unsafe_code, reason = "no safe function says it")]
        unsafe {
            madvise(
                with_exposed_provenance_mut(start),
                length,
                Advice::LinuxDontNeed,
            )?;
        }
    }
    Ok(())
}

/// Parses a line of `/proc/PID/maps`. Returns the start and length if it is a read-only, executable
/// file mapping.
fn parse_code_mapping(line: &str) -> Option<(usize, usize)> {
    let mut fields = line.split_whitespace();
    let (range, permissions) = (fields.next()?, fields.next()?);
    // Skip the offset and the device. Inode 0 means that no file backs the mapping.
    let inode = fields.nth(2)?;
    let (start, end) = range.split_once('-')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(end, 16).ok()?;
    (permissions == "r-xp" && inode != "0").then_some((start, end - start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_only_file_backed_code_pages() {
        let line = |permissions: &str, inode: u64| {
            format!(
                "55a66cac5000-55a66cac7000 {permissions} 00565000 fe:00 {inode}   /usr/bin/x (deleted)"
            )
        };
        assert_eq!(
            parse_code_mapping(&line("r-xp", 7)),
            Some((0x55a6_6cac_5000, 0x2000))
        );
        for ignored in [
            line("r--p", 7),
            line("rw-p", 7),
            line("r-xp", 0),
            String::new(),
        ] {
            assert_eq!(parse_code_mapping(&ignored), None, "{ignored}");
        }
        // This also drops the pages of the running test, which must continue.
        release_code_pages().unwrap();
    }
}
