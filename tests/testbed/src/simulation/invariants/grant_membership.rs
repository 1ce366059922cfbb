//! Checks in the simulation that a node gets no grant if its Raft member has been removed, or while
//! a Raft membership change is in progress.

use aegis_updates_cluster::state_machine::commands::Command;

use crate::simulation::oracle::Step;

pub fn check(step: &Step<'_>) -> Result<(), String> {
    let (Command::Grant(grant), Some(before), Ok(_)) = (step.command, step.before, step.result)
    else {
        return Ok(());
    };
    let membership = &before.head.membership;
    let node = before.nodes.get(&grant.node);
    let is_member = node.is_some_and(|node| membership.members.contains(&node.member));
    if is_member && membership.open_change.is_none() && !membership.joint {
        return Ok(());
    }
    Err(format!(
        "{} (member {:?}) was granted, but the membership is {membership:?}",
        grant.node,
        node.map(|node| node.member)
    ))
}
