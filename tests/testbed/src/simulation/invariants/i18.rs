//! I18, as far as a model host has clients: none is sent to a database that a plan takes away, and what they saw
//! acknowledged is given up by a person alone. That the death of daemons changes nothing for traffic is built into the
//! model; the daemons' rounds judge it.

use aegis_updates_core::base::duration::Millis;

/// A healthy database is drained or stopped. A balancer goes on sending for `grace` after it was last ready.
pub fn nobody_is_sent(ready_ago_ms: u64, grace: Millis) -> Result<(), String> {
    match ready_ago_ms >= grace.0 {
        true => Ok(()),
        false => Err(format!(
            "its database is taken from its clients {ready_ago_ms} ms after it was ready"
        )),
    }
}

/// Older data are put in the place of those with `lost` more writes.
pub fn writes_stay(lost: u64, is_asked_for: bool) -> Result<(), String> {
    match lost == 0 || is_asked_for {
        true => Ok(()),
        false => Err(format!(
            "{lost} acknowledged writes are lost, and nobody asked for the way back"
        )),
    }
}

#[test]
fn a_stop_behind_the_balancers_back_and_a_restore_that_nobody_asked_for() {
    assert_eq!(nobody_is_sent(300, Millis(300)), Ok(()));
    assert!(nobody_is_sent(299, Millis(300)).is_err());
    assert_eq!(writes_stay(0, false).and(writes_stay(7, true)), Ok(()));
    assert!(writes_stay(1, false).is_err());
}
