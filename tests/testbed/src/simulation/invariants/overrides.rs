//! Simulation checks on the `plan override` command, and on plans that update their nodes zone by
//! zone.
//!
//! A gate is a safety check that must pass before the leader grants (orders) a node's update. An
//! override disables one gate for one plan, until it is withdrawn. The invariant for each gate
//! honors only that gate's own override. An override that disables too much therefore fails another
//! check, such as the availability rules, `holds`, `windows` or the zone check in this file.

use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::strategy::Order;

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

/// The gates that an operator may override. None of them protects the Raft quorum, the number of
/// healthy databases or another operator's hold.
pub const OVERRIDABLE: [Gate; 4] = [
    Gate::Outsiders,
    Gate::PreviousWave,
    Gate::Window,
    Gate::Snapshot,
];

/// Checks that an accepted override names an overridable gate, and that every plan has exactly the
/// overrides that were requested. `history` must include this entry.
pub fn check_matches_history(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let (Command::OverrideGate(command), Ok(_)) = (step.command, step.result) else {
        return Ok(());
    };
    if !OVERRIDABLE.contains(&command.gate) {
        return Err(format!("the gate {} was overridden", command.gate));
    }
    for plan in step.after.plans.values() {
        let requested = history
            .overridden
            .iter()
            .filter(|(plan_id, _)| *plan_id == plan.id);
        if !requested.map(|(_, gate)| gate).eq(&plan.overridden) {
            return Err(format!(
                "{} overrides {:?}, but the requested overrides are {:?}",
                plan.id, plan.overridden, history.overridden
            ));
        }
    }
    Ok(())
}

/// Checks that, in zone order, a healthy node gets no grant until every node of the earlier zones
/// is updated or skipped.
pub fn check_zone_order(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let Some((grant, plan)) = step.forward_grant() else {
        return Ok(());
    };
    let mut evidence = grant.evidence.iter();
    if plan.strategy.order != Order::Zone
        || evidence.any(|sample| sample.node == grant.node && !sample.healthy)
        || history.overridden.contains(&(plan.id, Gate::PreviousWave))
    {
        return Ok(());
    }
    let zone = |name| step.after.nodes.get(name).map(|node| &node.zone);
    let behind = plan.nodes.iter().find(|(name, node)| {
        let is_done = matches!(node.status, Status::Updated | Status::Skipped { .. });
        !is_done && zone(name).is_some() && zone(name) < zone(&grant.node)
    });
    behind.map_or(Ok(()), |(behind, _)| {
        Err(format!(
            "{} was granted before the zone of {behind} was done",
            grant.node
        ))
    })
}
