//! Simulation checks on the steps that a host takes on its own between log entries.
//!
//! A host must:
//!
//! - swap the binary before its permit expires;
//! - confirm that a node is still unhealthy before it drains it for that reason;
//! - return a node to rotation promptly when a time-limited drain expires;
//! - verify a download before using it (invariant I6);
//! - install the new binary before it stops the database;
//! - soak an updated node, that is, observe it in rotation for a while;
//! - leave the node unchanged if it abandons an update.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::{PERMIT_LEASE, PROBE_AGE_MAX};

/// Checks that a host swaps the binary within the lease of its permit, which it requested `age_ms`
/// ago.
pub fn check_permit_lease(age_ms: u64) -> Result<(), String> {
    if age_ms <= PERMIT_LEASE.0 {
        return Ok(());
    }
    Err(format!(
        "swaps its binary {age_ms} ms after requesting the permit"
    ))
}

/// Checks that a host that is rolled back for being unhealthy confirms this with a recent probe
/// before it drains. `probe_age_ms` is the age of its newest probe, or `None` if that did not show
/// an unhealthy database.
pub fn check_still_unhealthy(probe_age_ms: Option<u64>) -> Result<(), String> {
    match probe_age_ms {
        Some(age_ms) if age_ms <= PROBE_AGE_MAX.0 => Ok(()),
        Some(age_ms) => Err(format!(
            "drains an unhealthy node based on a probe from {age_ms} ms ago"
        )),
        None => Err("drains a node as unhealthy after seeing it recover".to_owned()),
    }
}

/// Checks that a host ends a time-limited drain promptly. `overdue_ms` is how long the host has
/// been able to know that the drain expired.
pub fn check_drain_expiry(overdue_ms: u64) -> Result<(), String> {
    // Allows for a few iterations of the daemon's loop.
    if overdue_ms <= 2_000 {
        return Ok(());
    }
    Err(format!(
        "is still drained {overdue_ms} ms after the drain expired"
    ))
}

/// I6: checks that a host prepares a download for installation only if it has the requested digest.
pub fn check_download_verified(digest_matches: bool, wanted: Digest) -> Result<(), String> {
    if digest_matches {
        return Ok(());
    }
    Err(format!(
        "prepares {}, but the download has another digest",
        wanted.short()
    ))
}

/// Checks that `wanted` is already at the install path when a host stops its database for the
/// restart.
pub fn check_installed_before_stop(
    installed: Option<Digest>,
    wanted: Digest,
) -> Result<(), String> {
    if installed == Some(wanted) {
        return Ok(());
    }
    Err(format!(
        "stops its database to run {}, but {} is installed",
        wanted.short(),
        format_digest(installed)
    ))
}

/// Checks that a node was back in rotation for the whole soak period before its host reports it as
/// updated.
pub fn check_soaked(served_ms: u64, soak: Millis) -> Result<(), String> {
    if served_ms >= soak.0 {
        return Ok(());
    }
    Err(format!(
        "reported as updated {served_ms} ms after returning to rotation, but the soak period is {soak}"
    ))
}

/// Checks that a host that reports an abandoned update still has the running binary installed.
/// Otherwise its next restart would switch binaries.
pub fn check_unchanged(installed: Option<Digest>, running: Option<Digest>) -> Result<(), String> {
    if running.is_none() || installed == running {
        return Ok(());
    }
    Err(format!(
        "reported as unchanged, but runs {} and would start {}",
        format_digest(running),
        format_digest(installed)
    ))
}

fn format_digest(digest: Option<Digest>) -> String {
    digest.map_or_else(|| "nothing".to_owned(), |digest| digest.short())
}

#[test]
fn catches_late_early_and_incomplete_host_steps() {
    let (old, new) = (Digest::of(b"old"), Digest::of(b"new"));
    assert_eq!(check_permit_lease(PERMIT_LEASE.0), Ok(()));
    assert!(check_permit_lease(PERMIT_LEASE.0 + 1).is_err());
    assert_eq!(check_still_unhealthy(Some(PROBE_AGE_MAX.0)), Ok(()));
    assert!(check_still_unhealthy(Some(PROBE_AGE_MAX.0 + 1)).is_err());
    assert!(check_still_unhealthy(None).is_err());
    assert!(check_drain_expiry(2_000).is_ok() && check_drain_expiry(2_001).is_err());
    assert_eq!(check_installed_before_stop(Some(new), new), Ok(()));
    assert!(check_installed_before_stop(Some(old), new).is_err());
    assert_eq!(check_download_verified(true, new), Ok(()));
    assert!(check_download_verified(false, new).is_err());
    assert_eq!(check_soaked(1_500, Millis(1_500)), Ok(()));
    assert!(check_soaked(300, Millis(1_500)).is_err());
    assert_eq!(check_unchanged(Some(old), Some(old)), Ok(()));
    assert_eq!(check_unchanged(Some(new), None), Ok(()));
    assert!(check_unchanged(Some(new), Some(old)).is_err());
}
