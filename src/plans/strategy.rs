//! How a plan runs: budgets, order, deadlines, and what follows a failure.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::at_once::AtOnce;
use super::deadlines::Deadlines;
use super::window::Window;
use crate::base::duration::Millis;
use crate::base::ids::NodeName;
use crate::base::limits::{ROLLBACK_NOTICE, UNREACHABLE_AFTER};
use crate::base::numbers::majority;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Strategy {
    /// Nodes that may be down by plan at once, over the whole cluster. A share becomes a number when the plan is made.
    #[schema(value_type = AtOnce)]
    pub max_unavailable: u32,
    /// Healthy databases that must stay; absent = min(majority, nodes − max_unavailable).
    #[schema(maximum = 4294967295_u64)]
    pub min_available: Option<u32>,
    pub order: Order,
    /// Nodes are taken at these hours only; what must be fetched is fetched before.
    pub window: Option<Window>,
    /// After so many nodes it waits for a person's word; 0: it does not.
    #[schema(maximum = 4294967295_u64)]
    pub canary: u32,
    pub on_node_failure: OnNodeFailure,
    pub on_unreachable: OnUnreachable,
    pub on_quorum_loss: OnQuorumLoss,
    pub on_handoff_failure: OnHandoffFailure,
    /// Allows a version below the running one.
    pub allow_downgrade: bool,
    /// Allows a plan that leaves no database serving for a while (one node).
    pub allow_downtime: bool,
    /// Allows nodes whose installed file is not the running one.
    pub allow_drift: bool,
    /// Old and new must never run at once: every node stops, and only then the first one starts. Nobody serves for that
    /// while, and all go back where one fails.
    pub hard_fork: bool,
    /// Before the first node is taken, each database makes a backup of its own, and a snapshot records that.
    pub snapshot: bool,
    /// Programs of each host, by the names that they have in its own file: before its database stops, and once it serves
    /// again.
    pub hooks: Vec<NodeName>,
    pub deadlines: Deadlines,
    pub unreachable_after: Millis,
    pub progress_deadline: Millis,
    pub rollback_deadline: Millis,
    pub rollback_notice: Millis,
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Followers by name, the leader's node last.
    #[default]
    Name,
    /// One zone after the other; a zone is a wave.
    Zone,
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum OnNodeFailure {
    #[default]
    RollbackNode,
    RollbackAll,
    Pause,
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum OnUnreachable {
    #[default]
    Pause,
    Skip,
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum OnQuorumLoss {
    #[default]
    RollbackAll,
    Pause,
}

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum OnHandoffFailure {
    #[default]
    Proceed,
    Pause,
}

/// The real database is stopped, started and verified within four to five seconds.
const RESTART_USUAL: Millis = Millis::seconds(5);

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
    /// With what follows from a hard fork.
    pub fn completed(self) -> Self {
        match self.hard_fork {
            false => self,
            true => Self {
                max_unavailable: u32::MAX,
                min_available: Some(0),
                order: Order::Name,
                canary: 0,
                on_node_failure: OnNodeFailure::RollbackAll,
                on_unreachable: OnUnreachable::Pause,
                on_handoff_failure: OnHandoffFailure::Proceed,
                allow_downtime: true,
                ..self
            },
        }
    }

    /// The databases that must stay healthy while one more goes down, of `nodes` in the whole cluster.
    pub fn min_available_of(&self, nodes: usize) -> usize {
        let others = nodes.saturating_sub(self.max_unavailable as usize);
        self.min_available
            .map_or(majority(nodes).min(others), |asked| asked as usize)
    }

    /// About how long so many nodes take of which none has anything against it.
    pub fn takes(&self, nodes: usize, deadlines: &Deadlines) -> Millis {
        let at_once = usize::try_from(self.max_unavailable).unwrap_or(usize::MAX);
        let waves = nodes.div_ceil(at_once.max(1)) as u64;
        let waits = [
            deadlines.drain_grace,
            deadlines.ready_settle,
            deadlines.soak,
        ];
        let each = waits
            .iter()
            .fold(RESTART_USUAL.0, |sum, wait| sum.saturating_add(wait.0));
        Millis(each.saturating_mul(waves))
    }

    /// How much of the window must be left to take a node: enough for that one. Before the first, enough for all, where
    /// the window is that long.
    pub fn needs(&self, window: &Window, left: usize, began: bool) -> Millis {
        let all = self.takes(left, &self.deadlines);
        match !began && all.0 <= window.length_ms() {
            true => all,
            false => self.takes(1, &self.deadlines),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_floor_is_the_smaller_of_majority_and_the_rest() {
        let floor = |nodes, down| {
            Strategy {
                max_unavailable: down,
                ..Strategy::default()
            }
            .min_available_of(nodes)
        };
        assert_eq!(
            [
                floor(1, 1),
                floor(2, 1),
                floor(3, 1),
                floor(5, 1),
                floor(5, 2),
                floor(5, 3)
            ],
            [0, 1, 2, 3, 3, 2]
        );
    }
}
