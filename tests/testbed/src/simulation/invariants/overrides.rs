//! An override opens the gate that it names, for the plan that it names, until it is withdrawn. Every other gate has a
//! rule that knows of no override but its own: I1, I3, I4, I21, `holds`, `windows`, and the zones' here.

use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::progress::Status;
use aegis_updates_core::plans::strategy::Order;
use aegis_updates_core::state_machine::commands::Command;

use super::orders::Orders;
use crate::simulation::oracle::Step;

/// None of them keeps quorum or databases, or is somebody else's word.
pub const MAY_OPEN: [Gate; 4] = [
    Gate::Outsiders,
    Gate::PreviousWave,
    Gate::Window,
    Gate::Snapshot,
];

/// With the orders of this entry too.
pub fn are_as_told(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let (Command::OverrideGate(said), Ok(_)) = (step.command, step.result) else {
        return Ok(());
    };
    if !MAY_OPEN.contains(&said.gate) {
        return Err(format!("the gate {} was overridden", said.gate));
    }
    for plan in step.after.plans.values() {
        let told = orders.overridden.iter().filter(|(of, _)| *of == plan.id);
        if !told.map(|(_, gate)| gate).eq(&plan.overridden) {
            return Err(format!(
                "{} passes {:?}, and the orders are {:?}",
                plan.id, plan.overridden, orders.overridden
            ));
        }
    }
    Ok(())
}

/// No healthy node is taken before those of earlier zones are done.
pub fn zones_in_turn(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let Some((grant, plan)) = step.forward_grant() else {
        return Ok(());
    };
    let mut evidence = grant.evidence.iter();
    if plan.strategy.order != Order::Zone
        || evidence.any(|seen| seen.node == grant.node && !seen.healthy)
        || orders.overridden.contains(&(plan.id, Gate::PreviousWave))
    {
        return Ok(());
    }
    let zone = |name| step.after.nodes.get(name).map(|node| &node.zone);
    let behind = plan.nodes.iter().find(|(name, node)| {
        let is_done = matches!(node.status, Status::Updated | Status::Skipped { .. });
        !is_done && zone(name).is_some() && zone(name) < zone(&grant.node)
    });
    behind.map_or(Ok(()), |(behind, _)| {
        Err(format!("{} is taken before {behind}'s zone", grant.node))
    })
}
