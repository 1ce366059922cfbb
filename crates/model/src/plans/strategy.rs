//! The settings that control how an update plan runs: how many nodes may be down at once, the node
//! order, timeouts and failure handling. This file also estimates how long a plan takes.

use std::collections::BTreeSet;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::deadlines::Deadlines;
use super::estimate::{self, Pace};
use super::max_unavailable::AtOnce;
use super::window::Window;
use crate::base::duration::Millis;
use crate::base::ids::HookName;
use crate::base::limits::{ROLLBACK_NOTICE, UNREACHABLE_AFTER};
use crate::base::quorum_math::majority;

/// How a plan runs: its pace, node order, timeouts and failure handling.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Strategy {
    /// The maximum number of nodes that plans may take down at once, across the whole cluster. A
    /// percentage or `auto` is converted to a number when the plan is created.
    #[schema(value_type = AtOnce)]
    pub max_unavailable: u32,
    /// The minimum number of databases that must stay healthy. Defaults to the smaller of a
    /// majority and the node count minus `max_unavailable`.
    #[schema(maximum = 4294967295_u64)]
    pub min_available: Option<u32>,
    pub order: Order,
    /// The update window. A node's update starts only inside it, but the release is fetched
    /// beforehand.
    pub window: Option<Window>,
    /// Pauses the plan after this many nodes until an operator resumes it. 0 disables the pause.
    #[schema(maximum = 4294967295_u64)]
    pub canary: u32,
    pub on_node_failure: OnNodeFailure,
    pub on_unreachable: OnUnreachable,
    pub on_quorum_loss: OnQuorumLoss,
    pub on_handoff_failure: OnHandoffFailure,
    /// Allows a version that is older than the running one.
    pub allow_downgrade: bool,
    /// Allows a plan during which no database is serving, such as on a single-node cluster.
    pub allow_downtime: bool,
    /// Allows nodes whose installed binary differs from the running one.
    pub allow_drift: bool,
    /// Stops every node before starting any, so that the old and new versions never run at the same
    /// time. The cluster is unavailable in between. If one node fails, all nodes are rolled back.
    pub hard_fork: bool,
    /// Takes a database backup on every node before the first node is updated, and records the
    /// backups in a state snapshot.
    pub snapshot: bool,
    /// The named hooks to run, as defined in each host's configuration file. A hook runs before the
    /// database stops and after it is serving again.
    pub hooks: Vec<HookName>,
    pub deadlines: Deadlines,
    /// How long a host may go without reporting before `on_unreachable` applies.
    pub unreachable_after: Millis,
    /// How long the plan may go without progress before it pauses.
    pub progress_deadline: Millis,
    /// How long a rollback may take before the plan fails.
    pub rollback_deadline: Millis,
    /// How long an operator has to intervene before a loss of quorum triggers a rollback.
    pub rollback_notice: Millis,
}

/// The order in which nodes are updated.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Update followers in name order, and the leader's node last
    #[default]
    Name,
    /// Update one zone at a time
    Zone,
}

/// What a plan does when a node fails.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum OnNodeFailure {
    /// Roll back the failed node and end the plan
    #[default]
    RollbackNode,
    /// Roll back every node of the plan
    RollbackAll,
    /// Pause the plan for an operator
    Pause,
}

/// What a plan does when a host stays unreachable.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum OnUnreachable {
    /// Pause the plan for an operator
    #[default]
    Pause,
    /// Skip the node and continue
    Skip,
}

/// What a plan does after the daemons lose quorum.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum OnQuorumLoss {
    /// Roll back every node of the plan when quorum returns
    #[default]
    RollbackAll,
    /// Pause the plan for an operator
    Pause,
}

/// What a plan does if leadership cannot be transferred before the leader's node is updated.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum OnHandoffFailure {
    /// Update the leader's node anyway
    #[default]
    Proceed,
    /// Pause the plan for an operator
    Pause,
}

impl Default for Strategy {
    fn default() -> Self {
        Self {
            max_unavailable: 1,
            min_available: None,
            order: Order::default(),
            window: None,
            canary: 0,
            on_node_failure: OnNodeFailure::default(),
            on_unreachable: OnUnreachable::default(),
            on_quorum_loss: OnQuorumLoss::default(),
            on_handoff_failure: OnHandoffFailure::default(),
            allow_downgrade: false,
            allow_downtime: false,
            allow_drift: false,
            hard_fork: false,
            snapshot: false,
            hooks: Vec::new(),
            deadlines: Deadlines::default(),
            unreachable_after: UNREACHABLE_AFTER,
            progress_deadline: Millis::seconds(30 * 60),
            rollback_deadline: Millis::seconds(30 * 60),
            rollback_notice: ROLLBACK_NOTICE,
        }
    }
}

impl Strategy {
    /// Returns the strategy with the settings that `hard_fork` implies. Other strategies are
    /// unchanged.
    pub fn normalized(self) -> Self {
        if self.hard_fork {
            Self {
                max_unavailable: u32::MAX,
                min_available: Some(0),
                order: Order::Name,
                canary: 0,
                on_node_failure: OnNodeFailure::RollbackAll,
                on_unreachable: OnUnreachable::Pause,
                on_handoff_failure: OnHandoffFailure::Proceed,
                allow_downtime: true,
                ..self
            }
        } else {
            self
        }
    }

    /// Returns how many databases must stay healthy when another goes down, in a cluster of `nodes`
    /// nodes.
    pub fn min_available_of(&self, nodes: usize) -> usize {
        let remaining = nodes.saturating_sub(self.max_unavailable as usize);
        self.min_available
            .map_or(majority(nodes).min(remaining), |configured| {
                configured as usize
            })
    }

    /// Whether the operator has explicitly allowed the plan to run without a majority of `nodes`. It
    /// may then restart several nodes at once if they are already out of service.
    pub fn is_repair(&self, nodes: usize) -> bool {
        let is_minority = |count: u32| (count as usize) < majority(nodes);
        self.allow_downtime && !self.hard_fork && self.min_available.is_some_and(is_minority)
    }

    /// Estimates how long updating `nodes` nodes takes, without asking their hosts.
    pub fn estimate_duration(&self, nodes: usize, deadlines: &Deadlines) -> Millis {
        let nodes = vec![Pace::default(); nodes];
        estimate::duration(&nodes, self.max_unavailable, deadlines, &BTreeSet::new())
    }

    /// Returns how much of the update window must remain for a node's update to start.
    ///
    /// This is normally the time for one node. Before the first node it is the time for all
    /// remaining nodes, provided that the window is long enough for that.
    pub fn required_window_time(
        &self,
        window: &Window,
        remaining_nodes: usize,
        has_started: bool,
    ) -> Millis {
        let total_duration = self.estimate_duration(remaining_nodes, &self.deadlines);
        if !has_started && total_duration.0 <= window.length_ms() {
            total_duration
        } else {
            self.estimate_duration(1, &self.deadlines)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_min_available_is_capped_at_majority() {
        let min_available = |nodes, down| {
            Strategy {
                max_unavailable: down,
                ..Strategy::default()
            }
            .min_available_of(nodes)
        };
        assert_eq!(
            [
                min_available(1, 1),
                min_available(2, 1),
                min_available(3, 1),
                min_available(5, 1),
                min_available(5, 2),
                min_available(5, 3)
            ],
            [0, 1, 2, 3, 3, 2]
        );
    }
}
