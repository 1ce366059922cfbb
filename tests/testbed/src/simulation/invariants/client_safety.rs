//! Checks the parts of invariant I18 (client safety) that apply to simulated hosts. No client is
//! routed to a database that a plan takes down, and acknowledged writes are lost only at an
//! operator's request.
//!
//! In the simulation, traffic never depends on the daemons, so only tests with real daemons can
//! check that killing them is harmless.

use aegis_updates_model::base::duration::Millis;

/// Checks that a healthy database is drained or stopped only after it has been unready for `grace`.
/// A load balancer keeps routing to it for that long.
pub fn check_drain_grace(ready_ago_ms: u64, grace: Millis) -> Result<(), String> {
    if ready_ago_ms >= grace.0 {
        Ok(())
    } else {
        Err(format!(
            "its database was stopped only {ready_ago_ms} ms after it was last ready"
        ))
    }
}

/// Checks that restoring older data, which discards `lost` acknowledged writes, was requested by an
/// operator.
pub fn check_no_lost_writes(lost: u64, is_requested: bool) -> Result<(), String> {
    if lost == 0 || is_requested {
        Ok(())
    } else {
        Err(format!(
            "{lost} acknowledged writes were lost, but no operator requested the rollback"
        ))
    }
}

#[test]
fn catches_early_stop_and_unrequested_restore() {
    assert_eq!(check_drain_grace(300, Millis(300)), Ok(()));
    assert!(check_drain_grace(299, Millis(300)).is_err());
    assert_eq!(
        check_no_lost_writes(0, false).and(check_no_lost_writes(7, true)),
        Ok(())
    );
    assert!(check_no_lost_writes(1, false).is_err());
}
