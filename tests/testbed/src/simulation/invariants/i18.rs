//! The parts of I18 that apply to model hosts: no client is routed to a database that a plan takes
//! down, and acknowledged writes are lost only at an operator's request.
//!
//! In the model, traffic never depends on the daemons, so only the daemon tests can check that
//! killing them is harmless.

use aegis_updates_core::base::duration::Millis;

/// Checks that a healthy database is drained or stopped only after it has been unready for `grace`.
/// A load balancer keeps routing to it for that long.
pub fn nobody_is_sent(ready_ago_ms: u64, grace: Millis) -> Result<(), String> {
    if ready_ago_ms >= grace.0 {
        Ok(())
    } else {
        Err(format!(
            "its database was taken down only {ready_ago_ms} ms after it was last ready"
        ))
    }
}

/// Checks that restoring older data, which discards `lost` acknowledged writes, was requested by an
/// operator.
pub fn writes_stay(lost: u64, is_asked_for: bool) -> Result<(), String> {
    if lost == 0 || is_asked_for {
        Ok(())
    } else {
        Err(format!(
            "{lost} acknowledged writes were lost, but no operator requested the rollback"
        ))
    }
}

#[test]
fn a_stop_behind_the_balancers_back_and_a_restore_that_nobody_asked_for() {
    assert_eq!(nobody_is_sent(300, Millis(300)), Ok(()));
    assert!(nobody_is_sent(299, Millis(300)).is_err());
    assert_eq!(writes_stay(0, false).and(writes_stay(7, true)), Ok(()));
    assert!(writes_stay(1, false).is_err());
}
