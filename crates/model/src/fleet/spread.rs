//! Whether a node shares its failing health with the rest of the cluster. A symptom that also
//! appears on nodes that a plan has not touched is no evidence against the plan's release.

use serde::{Deserialize, Serialize};

use super::node::Node;
use crate::base::ids::NodeName;
use crate::base::quorum_math::majority;
use crate::plans::plan::Plan;

/// Which of the other nodes are unhealthy, according to their last reports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Spread {
    /// At most half of them.
    #[default]
    Local,
    /// Most of them, but only ones that the plan has changed.
    UpdatedNodes,
    /// Most of them, including one that the plan has not changed.
    UntouchedNodes,
}

impl Spread {
    /// Examines all `nodes` other than `name`.
    pub fn around<'a>(name: &NodeName, plan: &Plan, nodes: impl Iterator<Item = &'a Node>) -> Self {
        let (mut count, mut unhealthy, mut has_untouched) = (0, 0, false);
        for node in nodes.filter(|it| it.name != *name && it.marked_down.is_none()) {
            count += 1;
            if !node.database.healthy {
                unhealthy += 1;
                has_untouched |= plan.nodes.get(&node.name).is_none_or(|it| !it.permitted);
            }
        }
        if unhealthy < majority(count) {
            Self::Local
        } else if has_untouched {
            Self::UntouchedNodes
        } else {
            Self::UpdatedNodes
        }
    }

    /// Whether the symptom of a running database has a cause other than the release.
    ///
    /// Without an untouched node to compare with, that holds only if the database `is_caught_up`. A
    /// group that replicates although every health check fails has raised an alarm.
    pub const fn is_cluster_wide(self, is_caught_up: bool) -> bool {
        match self {
            Self::Local => false,
            Self::UpdatedNodes => is_caught_up,
            Self::UntouchedNodes => true,
        }
    }
}
