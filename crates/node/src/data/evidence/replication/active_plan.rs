//! Reads from a plan how it protects the writes that peers replicate to this node: whether the listener must
//! run to store them, and when a possible loss is reported.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::{Progress, Status};
use aegis_updates_model::plans::spec::Kind;

/// What a host needs to know about an active plan in which its database may restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActivePlan {
    pub id: PlanId,
    /// The operator has accepted the loss of this node's replicated writes.
    pub accepts_loss: bool,
    /// Whether the host waits to report a possible loss to the cluster until the plan has ended, paused
    /// or begun its rollback. A reported loss pauses the plan, which would keep the plan from rolling a
    /// failed node back. Meanwhile, the loss is visible in the health data that the host sends to the
    /// leader.
    pub defers_reports: bool,
    /// The node's update, rollback or drain has been granted, and has not ended.
    pub is_node_in_progress: bool,
    /// The plan is a drain: an operator stops and starts the database, and the host does not.
    pub is_drain: bool,
    /// The plan restores a copy or an archive of the data directory.
    pub restores_copy: bool,
}

impl ActivePlan {
    /// Returns `None` if the plan does not protect this node's replicated writes: it is neither a drain
    /// nor a restart with data checks, or it restores a database backup on this node.
    pub fn of(plan: &Plan, node: &NodeName) -> Option<Self> {
        // `plan.data` holds the options of the data checks. A drain is protected even without them.
        let is_drain = plan.kind == Kind::Drain;
        let is_checked = plan.data.as_ref().is_some_and(|it| !it.rehearse_only);
        let is_protected = (is_drain || is_checked) && plan.backup_to_restore(node).is_none();
        if !is_protected {
            return None;
        }
        let mut policies = plan.rollback_data.iter().chain(&plan.data);
        let is_granted = |it: &Progress| {
            matches!(
                it.status,
                Status::Updating { .. } | Status::RollingBack { .. }
            )
        };
        Some(Self {
            id: plan.id,
            accepts_loss: policies.any(|policy| policy.for_node(node).accepts(REPLICATED_WRITES)),
            defers_reports: plan.is_advancing() && plan.can_roll_back(),
            is_node_in_progress: plan.nodes.get(node).is_some_and(is_granted),
            is_drain,
            restores_copy: plan.data.iter().any(|it| it.restore_copy.is_some()),
        })
    }

    /// Whether a listener must run: this plan is working on the node, or has already restarted it.
    /// `restarted_by` is the last plan that stopped this database.
    ///
    /// After the restart, the listener stays in case the new process crashes. A node that the plan has
    /// not touched gets none. An operator may be replacing its data with a peer's, and a replay would
    /// then apply the stored writes twice.
    pub fn needs_listener(self, restarted_by: Option<PlanId>) -> bool {
        self.is_node_in_progress || restarted_by == Some(self.id)
    }
}
