//! Locates Aegis's audit log, and estimates the memory that a trial needs to load it.
//!
//! The log grows to 1.1 GB however small the data is, and Aegis loads all of it before it listens. Copies
//! omit it, because clients wait while one is made, and a restore would erase the log's newest records.
//! Only the trial that times the restart of a serving node gets the log.

use std::path::Path;

use aegis_updates_host_database::Adapter;

/// Returns the log's path in the data directory. Another database may keep data under that name.
pub(super) fn entry(adapter: &Adapter) -> Option<&'static Path> {
    matches!(adapter, Adapter::Aegis(_)).then(|| Path::new("audit_logs"))
}

/// Estimates the memory of a trial that loads a log of `log_bytes`, which may be 0.
///
/// `resident_bytes` is the live database's memory use. It includes the log only as it was when that
/// process started, so it can be far too low, and adding the log to it could count the log twice.
pub(super) fn trial_memory(resident_bytes: Option<u64>, data_bytes: u64, log_bytes: u64) -> u64 {
    // Aegis 0.3.0 needs 1.4 GB for a log of 1,000 MB.
    let log_memory = log_bytes + log_bytes / 2;
    match resident_bytes {
        // Some files are never loaded, so the data takes at most what the live database uses.
        Some(resident) => resident.max(data_bytes.min(resident) + log_memory),
        None => data_bytes + log_memory,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trial_memory_counts_the_audit_log_once() {
        for (case, resident, data, log, expected) in [
            ("no log", Some(17), 500, 0, 17),
            ("grown since the start", Some(17), 1, 1_000, 1_501),
            ("loaded at the start", Some(1_600), 1, 1_000, 1_600),
            ("beside large data", Some(900), 600, 1_000, 2_100),
            ("no live process", None, 500, 0, 500),
        ] {
            assert_eq!(trial_memory(resident, data, log), expected, "{case}");
        }
    }
}
