//! A node whose member the log has removed, or is about to, is not taken (SPEC §2).

use aegis_updates_core::state_machine::commands::Command;

use crate::simulation::oracle::Step;

pub fn judge(step: &Step<'_>) -> Result<(), String> {
    let (Command::Grant(grant), Some(before), Ok(_)) = (step.command, step.before, step.result)
    else {
        return Ok(());
    };
    let membership = &before.head.membership;
    let node = before.nodes.get(&grant.node);
    let belongs = node.is_some_and(|node| membership.members.contains(&node.member));
    if belongs && membership.opened.is_none() && !membership.joint {
        return Ok(());
    }
    Err(format!(
        "{} was taken, member {:?}; the configuration is {membership:?}",
        grant.node,
        node.map(|node| node.member)
    ))
}
