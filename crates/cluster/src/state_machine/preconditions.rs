//! The conditions that a plan must meet before it updates its first node.
//!
//! Depending on the plan:
//!
//! - The cluster must still match the preview that the operator confirmed.
//! - The identity epoch, which counts changes to the members, administrators and trusted
//!   repository, must not have changed.
//! - A state snapshot with database backups must be
//!   complete.
//!
//! A grant is the leader's decision to disrupt a node, and a hard fork is an update whose old and
//! new versions must never run together.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress;

use super::apply::Context;
use super::commands::ProposeSnapshot;
use super::hold_gates;
use super::refusal::Refusal;
use super::state::State;
use super::transitions::pause_plan;
use crate::snapshots::Status;

/// Returns a digest of the cluster's nodes and of the binaries on the selected ones, to detect
/// changes since a preview. Health is left to the grant's checks.
///
/// Returns `None` until every selected node has reported its binary, because its first report would
/// look like a change.
pub fn preview_digest(state: &State, selected: Option<&BTreeSet<NodeName>>) -> Option<Digest> {
    let mut bytes = Vec::new();
    for (name, node) in &state.nodes {
        bytes.extend(format!("\n{name} {} ", node.member).bytes());
        if selected.is_none_or(|selected| selected.contains(name)) {
            let binary_digest = node.database.digest.or(node.database.installed)?;
            bytes.extend(binary_digest.as_bytes());
        }
    }
    Some(Digest::of(&bytes))
}

/// Rejects a hard fork or irreversible plan if the identity epoch has changed since its creation.
///
/// Suppose that a hard fork is approved for three nodes, and a fourth joins while it waits for its
/// window. That node would keep running the old version beside the new one. The plan also must not
/// outlive the replacement of the administrator who arranged it.
pub(crate) const fn check_identity_epoch(state: &State, plan: &Plan) -> Result<(), Refusal> {
    let current_epoch = state.head.identity_epoch;
    match plan.epoch_fence {
        Some(creation_epoch) if creation_epoch != current_epoch => Err(Refusal::EpochFenced {
            plan: plan.id,
            made: creation_epoch,
            now: current_epoch,
        }),
        _ => Ok(()),
    }
}

/// Blocks grants until the state snapshot that the plan requires is complete.
pub(crate) fn snapshot_gate(state: &State, plan: &Plan) -> Result<(), BlockedGate> {
    let detail = match plan.snapshot.map(|id| state.snapshots.get(&id)) {
        None if plan.strategy.snapshot => {
            "waiting for the database backups that precede the first node update".to_owned()
        }
        Some(Some(snapshot)) if !matches!(snapshot.status, Status::Committed { .. }) => {
            format!("waiting for state snapshot {} to complete", snapshot.id)
        }
        // A snapshot that is no longer stored had completed, because the plan drops its reference
        // to an aborted one.
        _ => return Ok(()),
    };
    Err(BlockedGate::new(Gate::Snapshot, detail))
}

/// Proposes the plan's state snapshot and database backups as late as possible, so that the backups
/// are recent.
///
/// If the snapshot is aborted, the plan pauses. Resuming it proposes a new one.
pub(crate) fn take_snapshot(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    if !plan.strategy.snapshot || plan.overridden.contains(&Gate::Snapshot) {
        return Ok(());
    }
    // Back up the nodes that have fetched the release and have not been disrupted yet.
    let staged = plan
        .nodes
        .iter()
        .filter(|(_, node)| node.status == progress::Status::Staged && !node.permitted);
    let databases: BTreeSet<NodeName> = staged.map(|(name, _)| name.clone()).collect();
    // If the plan already has a snapshot, check that it is still usable.
    if let Some(id) = plan.snapshot {
        let Some(snapshot) = state.snapshots.get(&id).cloned() else {
            return Ok(());
        };
        if let Status::Aborted { why } = snapshot.status {
            state.plan_mut(plan.id)?.snapshot = None;
            let detail = format!("the plan's state snapshot was aborted: {why}");
            return pause_plan(state, context, plan.id, detail);
        }
        if databases
            .iter()
            .all(|node| snapshot.backups.contains_key(node))
        {
            return Ok(());
        }
        // A node that was skipped at the time has been retried and has no backup, so take a new
        // snapshot.
        state.plan_mut(plan.id)?.snapshot = None;
    }
    // Propose one when nothing else delays the first node.
    let is_due = plan.is_advancing()
        && plan.all_staged()
        && hold_gates::check_hold_and_window(state, plan).is_ok();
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
