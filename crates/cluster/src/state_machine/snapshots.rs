//! The life cycle of a state snapshot, which proves that a majority of voters held the same
//! operator-managed state. It is unrelated to Raft snapshots.
//!
//! A snapshot waits until no node is being disrupted and no membership change is open. It then
//! raises a write fence that blocks changes to that state while the members hash it. It completes
//! when `approvals_needed` voters report the same digest, and old plans and snapshots are then
//! deleted. The fence lasts at most `WRITE_BLOCK_MAX`, so a failed member cannot block writes for long.
//!
//! The identity epoch counts changes to members, administrators and trust. `run_ms` is the
//! replicated clock that nearly stops without a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, PlanId, SnapshotId};
use aegis_updates_model::base::limits::{
    PLANS_KEPT, RECENT_PLANS_KEPT, ROLLBACK_WINDOW, SNAPSHOT_EVERY_PLANS, SNAPSHOTS_KEPT,
    WRITE_BLOCK_MAX,
};
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::plans::plan::Plan;

use super::apply::Context;
use super::commands::ProposeSnapshot;
use super::refusal::Refusal;
use super::state::State;
use crate::journal::fact::Fact;
use crate::snapshots::{StateSnapshot, Status};

/// Returns the number of approvals that an operator has configured, if any.
pub fn configured_approvals(state: &State) -> Option<usize> {
    state.head.cluster.as_ref()?.settings.snapshot_approvals
}

/// Returns the number of voters that must report the same digest.
///
/// A membership change or a restored backup can put the setting out of range. The nearest valid
/// number then applies, so that snapshots stay possible and a minority can never commit one.
pub fn approvals_needed(state: &State) -> usize {
    let voters = state.head.membership.voters.len();
    let attainable = configured_approvals(state).map_or(0, |count| count.min(voters));
    attainable.max(majority(voters))
}

/// Returns the names of the voters.
pub fn voter_names(state: &State) -> impl Iterator<Item = &NodeName> {
    let nodes = state.nodes.values();
    nodes
        .filter(|node| state.head.membership.voters.contains(&node.member))
        .map(|node| &node.name)
}

/// Returns the snapshot whose write fence is up, if any.
pub fn blocking_snapshot(state: &State) -> Option<&StateSnapshot> {
    state
        .snapshots
        .open()
        .find(|snapshot| snapshot.blocks_writes())
}

pub(crate) fn check_writes_allowed(state: &State) -> Result<(), Refusal> {
    match blocking_snapshot(state) {
        None => Ok(()),
        Some(snapshot) => Err(Refusal::WriterFenced {
            snapshot: snapshot.id,
        }),
    }
}

/// Returns the snapshot whose fence was raised by the entry at `index`, if any.
pub fn captured_at(state: &State, index: u64) -> Option<SnapshotId> {
    let is_captured_at =
        |status: &Status| matches!(status, Status::Fenced { index: at, .. } if *at == index);
    blocking_snapshot(state)
        .filter(|snapshot| is_captured_at(&snapshot.status))
        .map(|snapshot| snapshot.id)
}

/// Proposes an automatic snapshot if one is due, ends those that are decided or overdue, and raises
/// the next fence.
///
/// Runs after every accepted command, and depends only on the current state.
pub(crate) fn settle(state: &mut State, context: &mut Context<'_>) {
    // Propose a snapshot after enough identity epochs or plans.
    let last_snapshot_identity_epoch = state.head.snapshot_identity_epoch;
    let epochs_elapsed = state
        .head
        .identity_epoch
        .saturating_sub(last_snapshot_identity_epoch);
    let cluster = state.head.cluster.as_ref();
    let epoch_interval = cluster.map_or(0, |cluster| cluster.settings.snapshot_every);
    // A snapshot that is due by plan count waits for an active plan. A script is then unlikely to
    // be creating or executing one, which the fence would reject.
    let plans_since_snapshot = state
        .head
        .plans_created
        .saturating_sub(state.head.plans_at_last_snapshot);
    let is_due = epochs_elapsed >= epoch_interval
        || (plans_since_snapshot >= SNAPSHOT_EVERY_PLANS && state.active_plan().is_some());
    if epoch_interval > 0 && is_due && state.snapshots.open().next().is_none() {
        let next = ProposeSnapshot::default();
        // No other snapshot is open, so the proposal cannot be refused.
        let _ = next.open(state, context, "the cluster".to_owned());
    }
    // End the snapshots that are decided or overdue.
    let open: Vec<StateSnapshot> = state.snapshots.open().cloned().collect();
    for snapshot in &open {
        if let Some(status) = final_status(state, snapshot) {
            end(state, context, snapshot, status);
        }
    }
    // Raise the fence for the oldest waiting snapshot, if the cluster is idle and its database
    // backups exist. A node holds a slot while a plan may have it out of service.
    let is_idle = !open.is_empty()
        && blocking_snapshot(state).is_none()
        && state.nodes.values().all(|node| node.slot.is_none())
        && !state.head.membership.is_changing();
    let next = open.iter().find(|snapshot| !snapshot.blocks_writes());
    let next = next
        .filter(|snapshot| is_idle && snapshot.missing_backups().next().is_none())
        .map(|snapshot| snapshot.id);
    let run_ms = state.run_ms();
    if let Some(id) = next
        && let Some(snapshot) = state.snapshots.get_mut(&id)
        && snapshot.is_open()
    {
        let timeout_ms = snapshot.approval_timeout_ms.unwrap_or(WRITE_BLOCK_MAX.0);
        snapshot.status = Status::Fenced {
            index: context.position.index,
            until_run_ms: run_ms.saturating_add(timeout_ms.min(WRITE_BLOCK_MAX.0)),
        };
    }
}

/// Returns the snapshot's final status, or `None` if it is still undecided.
///
/// The result depends only on the digests in the log. Using this member's own digest would make a
/// diverged member compute a different result.
fn final_status(state: &State, snapshot: &StateSnapshot) -> Option<Status> {
    let aborted = |why: String| Some(Status::Aborted { why });
    let has_passed = |until_run_ms: u64| state.run_ms() >= until_run_ms;
    if snapshot.identity_epoch != state.head.identity_epoch {
        return aborted("members or administrators changed while it was in progress".to_owned());
    }
    let (index, until_run_ms) = match snapshot.status {
        Status::Fenced {
            index,
            until_run_ms,
        } => (index, until_run_ms),
        Status::Waiting { until_run_ms } if has_passed(until_run_ms) => {
            return aborted(match snapshot.missing_backups().next() {
                Some(node) => format!("timed out waiting for the database backup on {node}"),
                None => "timed out waiting for the cluster to become idle".to_owned(),
            });
        }
        _ => return None,
    };
    let needed = approvals_needed(state);
    let is_unexpected =
        |digest: Digest| snapshot.expected.is_some_and(|expected| expected != digest);
    // If a majority contradicts the proposal, no further approval can commit it.
    let decided = majority_vote(state, snapshot)
        .filter(|(digest, approvals)| *approvals >= needed || is_unexpected(*digest));
    match decided {
        Some((digest, _)) if is_unexpected(digest) => {
            aborted("the cluster state does not match the proposed digest".to_owned())
        }
        Some((digest, _)) => Some(Status::Committed {
            index,
            digest,
            chain: state.head.journal.chain,
            journal: state.head.journal.last_index,
        }),
        None if has_passed(until_run_ms) => aborted(format!(
            "timed out waiting for {needed} of {} voters to report the same cluster state ({} responded)",
            state.head.membership.voters.len(),
            snapshot.reported_digests.len()
        )),
        None => None,
    }
}

/// Returns the digest that a majority of the voters reported, and how many reported it. A report of
/// any other digest is not an approval.
fn majority_vote(state: &State, snapshot: &StateSnapshot) -> Option<(Digest, usize)> {
    let mut votes: BTreeMap<Digest, usize> = BTreeMap::new();
    for digest in voter_names(state).filter_map(|name| snapshot.reported_digests.get(name)) {
        *votes.entry(*digest).or_default() += 1;
    }
    let needed = majority(state.head.membership.voters.len());
    votes.into_iter().find(|(_, count)| *count >= needed)
}

/// Records the members that differed from the majority in an aborted snapshot.
fn record_divergence(state: &mut State, context: &mut Context<'_>, snapshot: &StateSnapshot) {
    if let Some((digest, _)) = majority_vote(state, snapshot)
        && snapshot
            .reported_digests
            .values()
            .any(|reported| *reported != digest)
        && let Some(row) = state.snapshots.get_mut(&snapshot.id)
    {
        row.majority_digest = Some(digest);
        let facts = row.diverged_members().map(|node| Fact::SnapshotCompared {
            snapshot: snapshot.id,
            node: node.clone(),
            same: false,
        });
        context.facts.extend(facts);
    }
}

/// Gives the snapshot its final status and records it in the journal. A completed snapshot also
/// prunes old plans and snapshots.
pub(crate) fn end(
    state: &mut State,
    context: &mut Context<'_>,
    snapshot: &StateSnapshot,
    status: Status,
) {
    match &status {
        Status::Committed { digest, .. } => {
            state.head.snapshot_epoch = snapshot.epoch;
            prune_history(state);
            context
                .facts
                .extend(completion_facts(state, snapshot, *digest));
        }
        Status::Aborted { why } => {
            record_divergence(state, context, snapshot);
            context.facts.push(Fact::SnapshotAborted {
                snapshot: snapshot.id,
                why: why.clone(),
            });
        }
        Status::Waiting { .. } | Status::Fenced { .. } => return,
    }
    let wall_ms = state.head.clock.wall_ms;
    if let Some(row) = state.snapshots.get_mut(&snapshot.id) {
        row.status = status;
        row.ended_wall_ms = Some(wall_ms);
        row.signatures.clear();
    }
}

/// Returns the audit events for a completed snapshot: one that lists the members that agree on the
/// digest, followed by one for each member that differs.
fn completion_facts(state: &State, snapshot: &StateSnapshot, digest: Digest) -> Vec<Fact> {
    let agrees = |node: &NodeName| snapshot.reported_digests.get(node) == Some(&digest);
    let (members, others): (Vec<_>, Vec<_>) =
        snapshot.reported_digests.keys().cloned().partition(agrees);
    let mut signatures = snapshot.signatures.clone();
    signatures.retain(|node, _| agrees(node));
    let cluster = state.head.cluster.as_ref();
    let completed = Fact::SnapshotCompleted {
        snapshot: snapshot.id,
        epoch: snapshot.epoch,
        digest,
        members,
        cluster: cluster.map_or_else(String::new, |cluster| cluster.id.clone()),
        signatures,
    };
    let mismatch_fact = |node| Fact::SnapshotCompared {
        snapshot: snapshot.id,
        node,
        same: false,
    };
    once(completed)
        .chain(others.into_iter().map(mismatch_fact))
        .collect()
}

/// Deletes plans that are too old to roll back, and snapshots that newer ones supersede.
fn prune_history(state: &mut State) {
    let cutoff_ms = state.head.clock.wall_ms.saturating_sub(ROLLBACK_WINDOW.0);
    let newest = |count: usize| -> BTreeSet<PlanId> {
        let ids = state.plans.keys().rev();
        ids.take(count).copied().collect()
    };
    let (mut newest, recent) = (newest(PLANS_KEPT), newest(RECENT_PLANS_KEPT));
    // Keep the plans that are the only record that a release converted data, or that a release on
    // offer was already tried. Without them, an unsafe rollback or a repeated automatic update
    // would be allowed.
    let offers = state
        .repositories
        .values()
        .flat_map(|repository| &repository.metadata.offers);
    let mut offered: BTreeSet<Digest> = offers.map(|release| release.sha256).collect();
    // `remove` is true only once per release, which selects its newest plan.
    let must_keep = |plan: &&Plan| {
        plan.past_point_of_no_return
            || plan
                .release
                .as_ref()
                .is_some_and(|release| offered.remove(&release.sha256))
    };
    newest.extend(
        state
            .plans
            .values()
            .rev()
            .filter(must_keep)
            .take(PLANS_KEPT)
            .map(|plan| plan.id),
    );
    super::attempts::prune_plans(state, |plan| {
        let is_recent = |ended_ms| ended_ms >= cutoff_ms && recent.contains(&plan.id);
        newest.contains(&plan.id) || plan.ended_wall_ms.is_none_or(is_recent)
    });
    let newest: BTreeSet<SnapshotId> = {
        let ids = state.snapshots.keys().rev();
        ids.take(SNAPSHOTS_KEPT).copied().collect()
    };
    state
        .snapshots
        .retain(|snapshot| snapshot.is_open() || newest.contains(&snapshot.id));
}
