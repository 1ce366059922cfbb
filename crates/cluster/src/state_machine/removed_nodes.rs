//! Keeps what a removed node needs if it joins again under the same name.
//!
//! Removing a member and joining it again is how its Raft store is repaired. That does not touch
//! its database, so its labels, its unacknowledged losses and its rollback target still apply.

use std::collections::BTreeMap;
use std::mem::take;

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::plan;
use aegis_updates_model::plans::progress::{Progress, Status};
use serde::{Deserialize, Serialize};

use super::apply::Context;
use super::state::State;
use crate::journal::fact::Fact;

/// The most records to keep. They are part of the metadata row, which every entry rewrites.
pub(crate) const RECORDS_MAX: usize = 16;
/// Stored in the plan and the journal, so its wording cannot change.
const SKIP_REASON: &str = "it was removed from the cluster during the plan";

/// The state of a removed node that has not been restored yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNode {
    name: NodeName,
    labels: BTreeMap<NodeName, NodeName>,
    losses: Vec<LostData>,
    /// Its progress in the update that was active. Plans that had ended still list the node.
    update: Option<(PlanId, Progress)>,
}

impl RemovedNode {
    fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.losses.is_empty() && self.update.is_none()
    }
}

/// Records a node that is about to be removed. At the limit, drops the oldest record.
pub(crate) fn remember(state: &mut State, name: &NodeName) {
    let Some(node) = state.nodes.get(name) else {
        return;
    };
    let plan = state.active_plan_of(name).filter(|plan| plan.is_update());
    let update = plan.and_then(|plan| {
        let progress = plan.nodes.get(name).filter(|it| it.permitted)?;
        let progress = Progress {
            out_of_rotation_since_run_ms: None,
            unreachable_since_run_ms: None,
            data_notes: Vec::new(),
            data_kinds: Vec::new(),
            outlook: None,
            statements: None,
            ..progress.clone()
        };
        Some((plan.id, progress))
    });
    let records = &mut state.head.removed_nodes;
    let earlier = records.iter().position(|record| record.name == *name);
    let earlier = earlier.and_then(|index| records.remove(index).update);
    let record = RemovedNode {
        name: name.clone(),
        labels: node.labels.clone(),
        losses: node.losses.clone(),
        update: update.or(earlier),
    };
    if !record.is_empty() {
        records.push(record);
    }
    records.drain(..records.len().saturating_sub(RECORDS_MAX));
}

/// Restores the labels and losses of a node that is joining.
pub(crate) fn restore_node(state: &mut State, node: &mut Node) {
    let mut records = state.head.removed_nodes.iter_mut();
    if let Some(record) = records.find(|record| record.name == node.name) {
        if node.labels.is_empty() {
            node.labels.append(&mut record.labels);
        }
        record.labels.clear();
        node.losses = take(&mut record.losses);
    }
}

/// Returns nodes that have joined again to their updates, so that a rollback includes them.
pub(crate) fn settle(state: &mut State, context: &mut Context<'_>) {
    let mut records = take(&mut state.head.removed_nodes);
    for record in &mut records {
        let Some((id, mut progress)) = record.update.take() else {
            continue;
        };
        match readmission(state, &record.name, id, &progress) {
            Readmission::Later => record.update = Some((id, progress)),
            Readmission::Never => {}
            Readmission::As(status) => {
                if status != progress.status {
                    context.facts.push(Fact::NodeStatus {
                        plan: id,
                        node: record.name.clone(),
                        from: progress.status.name().to_owned(),
                        to: status.name().to_owned(),
                        class: None,
                        detail: Some(SKIP_REASON.to_owned()),
                    });
                }
                // Clients may have written through the release while the node was not a member.
                progress.has_served = true;
                progress.enter(status, state.run_ms());
                if let Ok(plan) = state.plan_mut(id) {
                    plan.nodes.insert(record.name.clone(), progress);
                }
            }
        }
    }
    records.retain(|record| !record.is_empty());
    state.head.removed_nodes = records;
}

/// Whether a node returns to the update from which it was removed.
enum Readmission {
    Later,
    Never,
    As(Status),
}

/// Only a verified, armed node takes part in an active update again. Any other is listed as
/// skipped once the update rolls back or ends. The update then does not act on it, but a rollback
/// plan finds its rollback target.
fn readmission(state: &State, name: &NodeName, id: PlanId, progress: &Progress) -> Readmission {
    let plan = state.plans.get(&id);
    let Some((plan, release)) = plan.and_then(|plan| Some((plan, plan.release.as_ref()?))) else {
        return Readmission::Never;
    };
    let Some(node) = state.nodes.get(name) else {
        return Readmission::Later;
    };
    let digest = node.possibly_running_digest();
    if digest.is_some_and(|digest| digest != release.sha256) {
        return Readmission::Never;
    }
    let skipped = || Status::Skipped {
        reason: SKIP_REASON.to_owned(),
    };
    let is_verified = progress.status == Status::Updated && node.database.serves(&release.binary());
    // The plan must not complete with a node that reports another version.
    let is_misreported = node.database.healthy && !node.database.serves(&release.binary());
    if plan.status.is_final() {
        match (digest, &plan.status) {
            (None, _) => Readmission::Later,
            (_, plan::Status::Completed) => Readmission::As(Status::Updated),
            _ => Readmission::As(skipped()),
        }
    } else if state.active_plan_of(name).is_some() {
        Readmission::Later
    } else if plan.rollback.is_some() || is_misreported {
        // The rollback began without this node, so nothing has checked which writes it would lose.
        Readmission::As(skipped())
    } else if is_verified && !node.observe_only && !plan.strategy.hard_fork {
        Readmission::As(Status::Updated)
    } else {
        Readmission::Later
    }
}
