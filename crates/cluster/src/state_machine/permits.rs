//! Checks a permit request against the replicated state.
//!
//! A permit is a short lease that a host needs before it drains, restarts or starts its database.
//! The leader runs these checks before it appends the request, and every member runs them again
//! when it applies the entry.
//!
//! A grant is the leader's earlier decision to disrupt the node. It sets the node's intent, whose
//! version is its generation. Invariants such as I7 are defined in `docs/internals/invariants.md`.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::intent::{Goal, Permit, PermitKind};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::{Progress, Status, Step};

use super::refusal::Refusal;
use super::state::State;
use super::transitions::wrong_node_status;

/// Checks everything except the term and age of the grant, which `AcceptPermit` checks.
///
/// The request must be a new attempt for the node's newest, unfinished generation, so a delayed or
/// replayed request cannot repeat a step (I7, I8). The plan must still need the step, so a host
/// cannot stop its database after a pause or a skip.
pub(crate) fn check_permit(state: &State, node: &Node, permit: &Permit) -> Result<(), Refusal> {
    let name = || node.name.clone();
    let stale_error = || Refusal::StaleGeneration {
        node: name(),
        newest: node.generation.to_string(),
    };
    // The node must have an unfinished, disruptive intent of the requested generation.
    let intent = node
        .intent
        .as_ref()
        .filter(|_| permit.generation == node.generation)
        .ok_or_else(stale_error)?;
    if !intent.goal.disrupts() {
        return Err(stale_error());
    }
    if node.result.is_some() {
        return Err(Refusal::PermitAnswered { node: name() });
    }
    // A restart must follow a drain, and each attempt must be newer than the last.
    if permit.kind == PermitKind::Restart && node.open_permit(PermitKind::Drain).is_none() {
        return Err(Refusal::PermitOutOfOrder { node: name() });
    }
    if node
        .open_permit(permit.kind)
        .is_some_and(|previous| previous.attempt >= permit.attempt)
    {
        return Err(Refusal::PermitRepeated { node: name() });
    }
    // The plan must still be running in the intent's direction.
    let plan = state.plan(intent.plan)?;
    let status_matches_goal = |status: &Status| match intent.goal {
        Goal::Update { .. } | Goal::Drain => matches!(status, Status::Updating { .. }),
        _ if plan.is_running_rollback_plan() => matches!(status, Status::Updating { .. }),
        _ => matches!(status, Status::RollingBack { .. }),
    };
    let is_needed = match intent.goal {
        Goal::Update { .. } | Goal::Drain => plan.is_advancing(),
        _ => plan.is_running_rollback_plan() || plan.rolls_back(&node.name),
    };
    if !is_needed {
        return Err(Refusal::PlanNotInProgress { plan: plan.id });
    }
    if permit.kind == PermitKind::Start && node.open_permit(PermitKind::Restart).is_none() {
        return Err(Refusal::PermitOutOfOrder { node: name() });
    }
    if intent.hard_fork {
        check_hard_fork_barriers(state, plan, node, permit.kind, &intent.goal)?;
    }
    // The plan must not disrupt a node that was skipped or has failed.
    match plan.nodes.get(&node.name) {
        Some(progress) if !status_matches_goal(&progress.status) => Err(wrong_node_status(
            &node.name,
            &progress.status,
            "get a permit",
        )),
        _ => Ok(()),
    }
}

/// Enforces the two barriers of a hard fork, whose old and new versions must never run together.
///
/// No node stops until all are drained, so the plan can be abandoned without a restart until then.
/// No node starts while another may still run the other version.
fn check_hard_fork_barriers(
    state: &State,
    plan: &Plan,
    node: &Node,
    kind: PermitKind,
    goal: &Goal,
) -> Result<(), Refusal> {
    let is_drained = |status: &Status| match status {
        Status::Updating { step } => *step >= Some(Step::Swapping),
        status => *status == Status::Updated,
    };
    // Only the fork's release is incompatible. Older binaries already ran together, and may do so
    // again.
    let fork_digest = match plan.rolls_back {
        Some(update) => state.plans.get(&update),
        None => Some(plan),
    };
    let fork_digest = fork_digest.and_then(|update| Some(update.release.as_ref()?.sha256));
    let starts_fork_release = goal.target_binary().map(|binary| binary.digest) == fork_digest;
    // Whether another node has yet to reach the barrier for this kind of permit.
    let is_behind = |(name, progress): &(&NodeName, &Progress)| match kind {
        PermitKind::Drain => false,
        PermitKind::Restart => {
            matches!(
                goal,
                Goal::Update {
                    is_rollback_plan: false,
                    ..
                }
            ) && !is_drained(&progress.status)
        }
        PermitKind::Start => {
            let running_digest = state
                .nodes
                .get(*name)
                .and_then(Node::possibly_running_digest);
            // The other node may be running a binary from the opposite side of the fork.
            running_digest.is_some() && (running_digest == fork_digest) != starts_fork_release
        }
    };
    let mut others = plan.nodes.iter().filter(|(name, _)| **name != node.name);
    match others.find(is_behind) {
        None => Ok(()),
        Some((behind, _)) => Err(Refusal::NotInStep {
            node: node.name.clone(),
            behind: behind.clone(),
        }),
    }
}
