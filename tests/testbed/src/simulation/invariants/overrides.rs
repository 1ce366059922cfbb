//! Checks on `plan override` and on zone order.
//!
//! An override disables one gate (a safety check for grants) for one plan, until it is withdrawn.
//! The invariant for each gate honors only that gate's own override, so an override that disables
//! too much violates I1, I3, I4, I21, `holds`, `windows` or the zone check in this file.

use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::progress::Status;
use aegis_updates_core::plans::strategy::Order;
use aegis_updates_core::state_machine::commands::Command;

use super::orders::Orders;
use crate::simulation::oracle::Step;

/// The gates that an operator may override. None of them protects the Raft quorum, the number of
/// healthy databases or another operator's hold.
pub const MAY_OPEN: [Gate; 4] = [
    Gate::Outsiders,
    Gate::PreviousWave,
    Gate::Window,
    Gate::Snapshot,
];

/// Checks that an accepted override names an overridable gate, and that every plan has exactly the
/// overrides that were requested. `history` must include this entry.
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
                "{} overrides {:?}, but the requested overrides are {:?}",
                plan.id, plan.overridden, orders.overridden
            ));
        }
    }
    Ok(())
}

/// Checks that, in zone order, a healthy node gets no grant until every node of the earlier zones
/// is updated or skipped.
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
        Err(format!(
            "{} was granted before the zone of {behind} was done",
            grant.node
        ))
    })
}
