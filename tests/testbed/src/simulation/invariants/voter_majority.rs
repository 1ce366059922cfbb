//! The part of I3 that concerns Raft voters: a majority must remain available while a node is
//! updated.

use aegis_updates_core::base::quorum_math::majority;

/// Checks the voters when the leader decides on a grant. `answering` counts the voters that are
/// truly reachable, excluding the node to update and all slot holders. Clusters with fewer than
/// three voters are exempt.
pub fn check(reachable: usize, configured: usize) -> Result<(), String> {
    let needed = majority(configured);
    if configured < 3 || reachable >= needed {
        return Ok(());
    }
    Err(format!(
        "a grant was proposed with {reachable} other reachable voters, but {needed} of {configured} are needed"
    ))
}
