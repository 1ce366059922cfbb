//! Checks on the steps that a host takes on its own between log entries.
//!
//! A host must use a permit before its lease expires, verify a download before using it (I6),
//! install the new binary before it stops the database, and soak an updated node. If it abandons an
//! update, it must leave the node unchanged.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::limits::{LOOK_AGE_MAX, PERMIT_LEASE};

/// Checks that a host swaps the binary within the lease of its permit, which it requested `age_ms`
/// ago.
pub fn asked_lately(age_ms: u64) -> Result<(), String> {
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
pub fn still_sick(looked: Option<u64>) -> Result<(), String> {
    match looked {
        Some(age_ms) if age_ms <= LOOK_AGE_MAX.0 => Ok(()),
        Some(age_ms) => Err(format!(
            "drains an unhealthy node based on a probe from {age_ms} ms ago"
        )),
        None => Err("drains a node as unhealthy after seeing it recover".to_owned()),
    }
}

/// Checks that a host ends a timed drain promptly. `overdue_ms` is how long the host has been able
/// to know that the drain expired.
pub fn drain_ends(overdue_ms: u64) -> Result<(), String> {
    // Allows for a few iterations of the daemon's loop.
    if overdue_ms <= 2_000 {
        return Ok(());
    }
    Err(format!(
        "is still drained {overdue_ms} ms after the drain expired"
    ))
}

/// I6: checks that a host prepares a download for installation only if it has the requested digest.
pub fn verified(is_sound: bool, wanted: Digest) -> Result<(), String> {
    if is_sound {
        return Ok(());
    }
    Err(format!(
        "prepares {}, but the download has another digest",
        wanted.short()
    ))
}

/// Checks that `wanted` is already at the install path when a host stops its database for the
/// restart.
pub fn lies_there(installed: Option<Digest>, wanted: Digest) -> Result<(), String> {
    if installed == Some(wanted) {
        return Ok(());
    }
    Err(format!(
        "stops its database to run {}, but {} is installed",
        wanted.short(),
        told(installed)
    ))
}

/// Checks that a node was back in rotation for the whole soak period before its host reports it as
/// updated.
pub fn proved(served_ms: u64, soak: Millis) -> Result<(), String> {
    if served_ms >= soak.0 {
        return Ok(());
    }
    Err(format!(
        "reported as updated {served_ms} ms after returning to rotation, but the soak period is {soak}"
    ))
}

/// Checks that a host that reports an abandoned update still has the running binary installed.
/// Otherwise its next restart would switch binaries.
pub fn as_it_was(installed: Option<Digest>, runs: Option<Digest>) -> Result<(), String> {
    if runs.is_none() || installed == runs {
        return Ok(());
    }
    Err(format!(
        "reported as unchanged, but runs {} and would start {}",
        told(runs),
        told(installed)
    ))
}

fn told(digest: Option<Digest>) -> String {
    digest.map_or_else(|| "nothing".to_owned(), |digest| digest.short())
}

#[test]
fn what_a_host_does_too_late_too_soon_or_by_halves_is_caught() {
    let (old, new) = (Digest::of(b"old"), Digest::of(b"new"));
    assert_eq!(asked_lately(PERMIT_LEASE.0), Ok(()));
    assert!(asked_lately(PERMIT_LEASE.0 + 1).is_err());
    assert_eq!(still_sick(Some(LOOK_AGE_MAX.0)), Ok(()));
    assert!(still_sick(Some(LOOK_AGE_MAX.0 + 1)).is_err());
    assert!(still_sick(None).is_err());
    assert!(drain_ends(2_000).is_ok() && drain_ends(2_001).is_err());
    assert_eq!(lies_there(Some(new), new), Ok(()));
    assert!(lies_there(Some(old), new).is_err());
    assert_eq!(verified(true, new), Ok(()));
    assert!(verified(false, new).is_err());
    assert_eq!(proved(1_500, Millis(1_500)), Ok(()));
    assert!(proved(300, Millis(1_500)).is_err());
    assert_eq!(as_it_was(Some(old), Some(old)), Ok(()));
    assert_eq!(as_it_was(Some(new), None), Ok(()));
    assert!(as_it_was(Some(new), Some(old)).is_err());
}
