//! What a host does by itself between two words of the log (SPEC §4, §6): it acts soon after it asked, stops a database
//! once what is to run lies there, lets an updated node prove itself, and leaves one that it puts back as it was.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::limits::{LOOK_AGE_MAX, PERMIT_LEASE};

/// It renames on a permit that it asked for `age_ms` ago.
pub fn asked_lately(age_ms: u64) -> Result<(), String> {
    if age_ms <= PERMIT_LEASE.0 {
        return Ok(());
    }
    Err(format!("renames {age_ms} ms after it asked for leave"))
}

/// It drains a node that is taken back because it was sick. `looked`: how long ago it saw so itself.
pub fn still_sick(looked: Option<u64>) -> Result<(), String> {
    match looked {
        Some(age_ms) if age_ms <= LOOK_AGE_MAX.0 => Ok(()),
        Some(age_ms) => Err(format!("drains a sick node on a look of {age_ms} ms ago")),
        None => Err("drains a node as sick that it saw healed".to_owned()),
    }
}

/// It keeps a node drained, and has been able to know for `overdue_ms` that the time for that is over.
pub fn drain_ends(overdue_ms: u64) -> Result<(), String> {
    // A few laps of its daemon.
    if overdue_ms <= 2_000 {
        return Ok(());
    }
    Err(format!("is drained {overdue_ms} ms after its time"))
}

/// I6: it goes on to nothing that did not arrive as what was asked for.
pub fn verified(is_sound: bool, wanted: Digest) -> Result<(), String> {
    if is_sound {
        return Ok(());
    }
    Err(format!(
        "prepares {}, and something else arrived",
        wanted.short()
    ))
}

/// It stops a database whose place `wanted` is to take.
pub fn lies_there(installed: Option<Digest>, wanted: Digest) -> Result<(), String> {
    if installed == Some(wanted) {
        return Ok(());
    }
    Err(format!(
        "stops its database for {}, and {} is installed",
        wanted.short(),
        told(installed)
    ))
}

/// It calls a node updated that has had clients for `served_ms`.
pub fn proved(served_ms: u64, soak: Millis) -> Result<(), String> {
    if served_ms >= soak.0 {
        return Ok(());
    }
    Err(format!(
        "called updated {served_ms} ms after its clients came back, and not after {soak}"
    ))
}

/// It says that a node was put back: its next start would bring `installed`.
pub fn as_it_was(installed: Option<Digest>, runs: Option<Digest>) -> Result<(), String> {
    if runs.is_none() || installed == runs {
        return Ok(());
    }
    Err(format!(
        "put back, and yet it runs {} and would start {}",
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
