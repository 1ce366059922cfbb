//! A permit counts only for the newest attempt of the newest generation, and only while its plan still wants the
//! node disrupted (SPEC §4). Judged where the log accepts one, and where a host uses one.

use aegis_updates_core::base::ids::{Generation, NodeName};
use aegis_updates_core::fleet::intent::{Goal, Permit, PermitKind};
use aegis_updates_core::fleet::node::Node;
use aegis_updates_core::plans::plan::{Direction, Plan, Status};
use aegis_updates_core::plans::progress;
use aegis_updates_core::state_machine::commands::{AcceptPermit, Command, RevertNode};
use aegis_updates_core::state_machine::state::State;

use crate::simulation::oracle::Step;

pub fn judge(step: &Step<'_>) -> Result<(), String> {
    if let (Command::RevertNode(RevertNode { node, .. }), Some(before), Ok(_)) =
        (step.command, step.before, step.result)
    {
        return before.nodes.get(node).map_or(Ok(()), stands_down);
    }
    let (Command::AcceptPermit(AcceptPermit { node: name, permit }), Some(before), Ok(_)) =
        (step.command, step.before, step.result)
    else {
        return Ok(());
    };
    let Some(node) = before.nodes.get(name) else {
        return Err(format!("a permit of {name}, which is no node"));
    };
    is_newest(node, permit)?;
    let goal = node
        .intent
        .as_ref()
        .map(|intent| (&intent.goal, intent.plan));
    let wanted = goal.is_some_and(|(goal, plan)| {
        before
            .plans
            .get(&plan)
            .is_some_and(|plan| wants(plan, name, goal))
    });
    if !wanted {
        return Err(format!(
            "a permit of {name}, which its plan does not want disrupted"
        ));
    }
    // I17. Back to what ran before leads every way, also to what failed later.
    let brings = |plan| before.plans.get(&plan).is_some_and(Plan::is_update);
    if let Some((Goal::Update { target, .. }, plan)) = goal
        && brings(plan)
        && before.quarantine.contains_key(&target.digest)
    {
        return Err(format!("a permit of {name} for a release in quarantine"));
    }
    let counted: Vec<&Permit> = step
        .after
        .nodes
        .get(name)
        .into_iter()
        .flat_map(|node| &node.open)
        .filter(|open| (open.kind, open.generation) == (permit.kind, permit.generation))
        .collect();
    if counted != [permit] {
        return Err(format!("of {name}'s begins {counted:?} count at once"));
    }
    Ok(())
}

/// Past its boundary only a node's own answer, or a rollback, ends what it does.
pub fn stands_down(node: &Node) -> Result<(), String> {
    let second = |open: &&Permit| open.kind == PermitKind::Restart;
    match node.open.iter().find(second) {
        None => Ok(()),
        Some(open) => Err(format!(
            "{} is to be reverted past its boundary, {open:?}",
            node.name
        )),
    }
}

fn is_newest(node: &Node, permit: &Permit) -> Result<(), String> {
    let overtaken = node.open.iter().any(|open| {
        (open.kind, open.generation) == (permit.kind, permit.generation)
            && open.attempt >= permit.attempt
    });
    if permit.generation != node.generation || node.answered.is_some() || overtaken {
        return Err(format!(
            "{permit:?} of {}, which is at {}, answered {:?}, with {:?}",
            node.name, node.generation, node.answered, node.open
        ));
    }
    Ok(())
}

/// Whether the plan is for disrupting this node in this way.
fn wants(plan: &Plan, name: &NodeName, goal: &Goal) -> bool {
    let Some(progress) = plan.nodes.get(name) else {
        return false;
    };
    let turned = matches!(
        plan.status,
        Status::RollingBack
            | Status::Paused {
                of: Direction::Back,
                ..
            }
    );
    match (goal, &progress.status) {
        (Goal::Update { .. } | Goal::Drain, progress::Status::Updating { .. }) => {
            plan.status == Status::InProgress
        }
        (Goal::Rollback { .. }, progress::Status::RollingBack { .. }) => turned,
        (Goal::Rollback { .. }, progress::Status::Updating { .. }) => plan.is_rollback(),
        _ => false,
    }
}

/// A host renames for a generation; `attempt` is its newest at any permit.
pub fn used(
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
    let wanted = Permit {
        generation,
        kind: PermitKind::Restart,
        attempt,
    };
    if node.open.contains(&wanted) {
        return Ok(());
    }
    Err(format!(
        "{name} renames for {generation} by attempt {attempt}, the log has {:?}",
        node.open
    ))
}
