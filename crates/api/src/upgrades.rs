//! The progress of the plans that are active or wait for approvals. `upgrade status` and the
//! library both report it from here, so that they agree.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::client::{Client, Error, PlanQuery};
use crate::cluster::Cluster;
use crate::plan::{NodeStatus, Plan};
use crate::plans::{PlanResponse, Plans};

/// The progress of a plan that is active or needs approvals to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UpgradeProgress {
    /// The plan's ID, such as `p-17`.
    pub plan: String,
    /// The version being rolled. Empty if the plan has no release, as in a rollback.
    pub version: String,
    /// Whether the plan has been executed.
    pub started: bool,
    /// The number of nodes that have staged the release and have not failed or been rolled back.
    pub ready_count: usize,
    /// The number of nodes in the plan, including skipped and failed ones.
    pub total_devices: usize,
    /// The number of nodes that must be ready before the first is updated.
    pub threshold: usize,
    /// The number of approvals that the plan has.
    pub approvals: usize,
    /// The number of approvals that the plan needs to start, or 0 once it has started.
    pub approvals_needed: usize,
}

impl From<&Plan> for UpgradeProgress {
    fn from(plan: &Plan) -> Self {
        let statuses = plan.node_statuses.values().copied();
        let (ready_count, threshold) = count_ready(statuses, plan.takes_back.is_some());
        Self {
            plan: plan.id.to_string(),
            version: plan.version.clone().unwrap_or_default(),
            started: plan.executed_at.is_some(),
            ready_count,
            total_devices: plan.node_statuses.len(),
            threshold,
            approvals: plan.approved_by.len(),
            approvals_needed: plan.approvals_needed,
        }
    }
}

/// Returns the plans that are active or need approvals to start, newest first.
pub async fn open_plans(client: &Client) -> Result<Plans, Error> {
    // Read the pending plans first, so that one that starts meanwhile is not missed.
    let mut plans = BTreeMap::new();
    let pending_page = |cursor| PlanQuery {
        limit: None,
        status: Some("Pending".to_owned()),
        cursor,
    };
    let mut next_page = Some(pending_page(None));
    while let Some(query) = next_page {
        let page = client.plans(&query).await?;
        next_page = page.next_cursor.map(|cursor| pending_page(Some(cursor)));
        let waiting = page
            .plans
            .into_iter()
            .filter(|plan| plan.approvals_needed > 0);
        plans.extend(waiting.map(|plan| (plan.id, plan)));
    }
    let cluster: Cluster = client.cluster().await?;
    for id in cluster.live_plans {
        let PlanResponse { plan, .. } = client.plan(&id).await?;
        plans.insert(plan.id, plan);
    }
    plans.retain(|_, plan| plan.ended_at.is_none());
    Ok(Plans {
        plans: plans.into_values().rev().collect(),
        next_cursor: None,
        stale_ms: cluster.stale_ms,
    })
}

/// Returns the number of nodes that are ready, and the number that must be. The two are equal
/// exactly when `Plan::all_staged` lets the leader update the first node.
fn count_ready(
    statuses: impl IntoIterator<Item = NodeStatus>,
    is_rollback_plan: bool,
) -> (usize, usize) {
    let (mut ready, mut waiting) = (0, 0);
    for status in statuses {
        match status {
            NodeStatus::Pending | NodeStatus::Staging => waiting += 1,
            NodeStatus::Skipped | NodeStatus::Failed | NodeStatus::NeedsOperator => {}
            NodeStatus::RollingBack | NodeStatus::RolledBack if !is_rollback_plan => {}
            _ => ready += 1,
        }
    }
    (ready, ready + waiting)
}

#[cfg(test)]
mod tests {
    use super::NodeStatus::*;
    use super::count_ready;

    #[test]
    fn failed_and_rolled_back_nodes_are_not_ready() {
        assert_eq!(count_ready([Pending, Staging, Staged], false), (1, 3));
        for status in [Skipped, Failed, NeedsOperator, RollingBack, RolledBack] {
            assert_eq!(count_ready([status, Staging, Updated], false), (1, 2));
        }
        assert_eq!(count_ready([RolledBack, Failed], true), (1, 1));
    }
}
