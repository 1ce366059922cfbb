//! What a plan rests on until its first node is taken: the cluster that was previewed, the identity epoch in which it was
//! made, and a snapshot with the databases' backups.

use std::collections::BTreeSet;

use super::apply::Context;
use super::commands::ProposeSnapshot;
use super::edges::move_plan;
use super::held;
use super::refusal::Refusal;
use super::state::State;
use crate::base::digest::Digest;
use crate::base::ids::NodeName;
use crate::plans::gates::{BlockedGate, Gate};
use crate::plans::plan::Plan;
use crate::plans::progress;
use crate::snapshots::Status;

/// Digest of which nodes there are, and of what those run that are `asked` for. Health is no part of it: gates judge that.
/// `None` while one of them has not said yet what it runs: its first word would look like a change.
pub fn basis(state: &State, asked: Option<&BTreeSet<NodeName>>) -> Option<Digest> {
    let mut bytes = Vec::new();
    for (name, node) in &state.nodes {
        bytes.extend(format!("\n{name} {} ", node.member).bytes());
        if asked.is_none_or(|asked| asked.contains(name)) {
            let runs = node.database.digest.or(node.database.installed)?;
            bytes.extend(runs.as_bytes());
        }
    }
    Some(Digest::of(&bytes))
}

/// A hard fork is approved for three nodes, and waits for its hours. A fourth joins, on the old release: it would run on
/// beside the new one. Or the administrator who arranged it is replaced. Neither is what anybody said yes to.
pub const fn epoch_fence(state: &State, plan: &Plan) -> Result<(), Refusal> {
    let now = state.head.identity_epoch;
    match plan.epoch_fence {
        Some(made) if made != now => Err(Refusal::EpochFenced {
            plan: plan.id,
            made,
            now,
        }),
        _ => Ok(()),
    }
}

/// Shut until the plan's snapshot is taken.
pub fn snapshot_gate(state: &State, plan: &Plan) -> Result<(), BlockedGate> {
    let detail = match plan.snapshot.map(|id| state.snapshots.get(&id)) {
        None if plan.strategy.snapshot => {
            "waiting for the database backups that precede the first node update".to_owned()
        }
        Some(Some(known)) if !matches!(known.status, Status::Committed { .. }) => {
            format!("waiting for state snapshot {} to complete", known.id)
        }
        // One that is forgotten was taken: the plan keeps none that was given up.
        _ => return Ok(()),
    };
    Err(BlockedGate::new(Gate::Snapshot, detail))
}

/// As late as possible, so that the backups are young. If it fails the plan pauses, and tries anew when it is resumed.
pub fn take_snapshot(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    if !plan.strategy.snapshot || plan.overridden.contains(&Gate::Snapshot) {
        return Ok(());
    }
    let staged = plan
        .nodes
        .iter()
        .filter(|(_, node)| node.status == progress::Status::Staged && !node.permitted);
    let databases: BTreeSet<NodeName> = staged.map(|(name, _)| name.clone()).collect();
    if let Some(id) = plan.snapshot {
        let Some(known) = state.snapshots.get(&id).cloned() else {
            return Ok(());
        };
        if let Status::Aborted { why } = known.status {
            state.plan_mut(plan.id)?.snapshot = None;
            let detail = state.stored_text().snapshot_failed(why);
            return move_plan(state, context, plan.id, |plan| {
                plan.pause(false)?;
                plan.detail = Some(detail);
                Ok(())
            });
        }
        if databases
            .iter()
            .all(|node| known.backups.contains_key(node))
        {
            return Ok(());
        }
        // A node that was skipped then is tried again now.
        state.plan_mut(plan.id)?.snapshot = None;
    }
    let is_due =
        plan.goes_forward() && plan.all_staged() && held::told_to_wait(state, plan).is_ok();
    if is_due && !databases.is_empty() {
        let proposal = ProposeSnapshot {
            databases,
            ..ProposeSnapshot::default()
        };
        let id = proposal.open(state, context, format!("plan {}", plan.id))?;
        state.plan_mut(plan.id)?.snapshot = Some(id);
    }
    Ok(())
}
