//! Simulation checks on permits, the short leases that a host needs before it drains, restarts or
//! starts its database.
//!
//! The leader gives each node an intent, numbered by a generation. A permit is valid only for the
//! newest attempt of the node's newest generation, and only while the plan still requires the
//! disruption. This is checked when a permit is accepted and again when a host uses it. A revert,
//! which abandons a node's update, is valid only before the restart permit.

use aegis_updates_cluster::state_machine::commands::{AcceptPermit, Command, RevertNode};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::{Generation, NodeName};
use aegis_updates_model::fleet::intent::{Goal, Permit, PermitKind};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::plan::{Direction, Plan, Status};
use aegis_updates_model::plans::progress;

use crate::simulation::oracle::Step;

/// Checks an accepted permit or revert against the state before the entry.
pub fn check(step: &Step<'_>) -> Result<(), String> {
    if let (Command::RevertNode(RevertNode { node, .. }), Some(before), Ok(_)) =
        (step.command, step.before, step.result)
    {
        return before.nodes.get(node).map_or(Ok(()), check_revert);
    }
    let (Command::AcceptPermit(AcceptPermit { node: name, permit }), Some(before), Ok(_)) =
        (step.command, step.before, step.result)
    else {
        return Ok(());
    };
    let Some(node) = before.nodes.get(name) else {
        return Err(format!("a permit was accepted for the unknown node {name}"));
    };
    check_newest(node, permit)?;
    // The node's plan must still require the step.
    let goal = node
        .intent
        .as_ref()
        .map(|intent| (&intent.goal, intent.plan));
    let is_required = goal.is_some_and(|(goal, plan)| {
        before
            .plans
            .get(&plan)
            .is_some_and(|plan| plan_requires(plan, name, goal))
    });
    if !is_required {
        return Err(format!(
            "a permit was accepted for {name}, but its plan does not require the step"
        ));
    }
    // I17: an update must not install a quarantined release. A rollback may restore the previous
    // binary even if that was quarantined later.
    let is_update = |plan| before.plans.get(&plan).is_some_and(Plan::is_update);
    if let Some((Goal::Update { target, .. }, plan)) = goal
        && is_update(plan)
        && before.quarantine.contains_key(&target.digest)
    {
        return Err(format!(
            "a permit was accepted for {name} to install a quarantined release"
        ));
    }
    // The new permit must have replaced all earlier attempts of its kind.
    let open_attempts: Vec<&Permit> = step
        .after
        .nodes
        .get(name)
        .into_iter()
        .flat_map(|node| &node.open_permits)
        .filter(|open| (open.kind, open.generation) == (permit.kind, permit.generation))
        .collect();
    if open_attempts != [permit] {
        return Err(format!(
            "{name} should have only the new permit open, but has {open_attempts:?}"
        ));
    }
    Ok(())
}

/// Checks that a node that is being reverted has no restart permit. That permit is the commit
/// point: after it, only the host's result or a rollback may end the generation.
pub fn check_revert(node: &Node) -> Result<(), String> {
    let is_restart = |open: &&Permit| open.kind == PermitKind::Restart;
    match node.open_permits.iter().find(is_restart) {
        None => Ok(()),
        Some(open) => Err(format!(
            "{} is reverted after its commit point, {open:?}",
            node.name
        )),
    }
}

/// Checks that the permit is a new attempt for the node's newest generation, and that the host has
/// not reported that generation's result.
fn check_newest(node: &Node, permit: &Permit) -> Result<(), String> {
    let superseded = node.open_permits.iter().any(|open| {
        (open.kind, open.generation) == (permit.kind, permit.generation)
            && open.attempt >= permit.attempt
    });
    if permit.generation != node.generation || node.result.is_some() || superseded {
        return Err(format!(
            "{permit:?} of {} is stale: generation {}, result {:?}, open permits {:?}",
            node.name, node.generation, node.result, node.open_permits
        ));
    }
    Ok(())
}

/// Returns whether the current status of the plan and of the node calls for `goal`.
fn plan_requires(plan: &Plan, name: &NodeName, goal: &Goal) -> bool {
    let Some(progress) = plan.nodes.get(name) else {
        return false;
    };
    let is_rolling_back = matches!(
        plan.status,
        Status::RollingBack
            | Status::Paused {
                direction: Direction::Back,
                ..
            }
    );
    match (goal, &progress.status) {
        (Goal::Update { .. } | Goal::Drain, progress::Status::Updating { .. }) => {
            plan.status == Status::InProgress
        }
        (Goal::Rollback { .. }, progress::Status::RollingBack { .. }) => is_rolling_back,
        (Goal::Rollback { .. }, progress::Status::Updating { .. }) => {
            plan.is_running_rollback_plan()
        }
        _ => false,
    }
}

/// Checks that a host that swaps the binary holds a committed restart permit. `attempt` is the
/// host's newest attempt at a permit of any kind. Passes if the node has already moved to another
/// generation.
pub fn check_swap(
    state: &State,
    name: &NodeName,
    generation: Generation,
    attempt: u64,
) -> Result<(), String> {
    let Some(node) = state
        .nodes
        .get(name)
        .filter(|node| node.generation == generation)
    else {
        return Ok(());
    };
    let required_permit = Permit {
        generation,
        kind: PermitKind::Restart,
        attempt,
    };
    if node.open_permits.contains(&required_permit) {
        return Ok(());
    }
    Err(format!(
        "{name} swaps its binary for {generation} with attempt {attempt}, but the open permits are {:?}",
        node.open_permits
    ))
}
