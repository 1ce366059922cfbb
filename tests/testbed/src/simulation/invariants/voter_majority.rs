//! Checks the part of invariant I3 that concerns Raft voters: a majority must remain available
//! while a node is updated.

use aegis_updates_model::base::quorum_math::majority;

/// Checks the voters when the leader proposes a grant. `reachable` counts the voters that recently
/// responded, excluding the node to update and all nodes already being updated. Clusters with fewer
/// than three voters are exempt.
pub fn check(reachable: usize, configured: usize) -> Result<(), String> {
    let needed = majority(configured);
    if configured < 3 || reachable >= needed {
        return Ok(());
    }
    Err(format!(
        "a grant was proposed with {reachable} other reachable voters, but {needed} of {configured} are needed"
    ))
}
