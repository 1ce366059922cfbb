//! The values of the options that offer a choice.

use serde::{Deserialize, Serialize};

/// What a plan does to its nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlanKind {
    /// Installs a release.
    #[default]
    Update,
    /// Restarts each node with its current binary and its latest settings.
    Restart,
    /// Takes one node out of rotation. The plan stays active for as long as the node is drained.
    Drain,
}

/// How many nodes may be down at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MaxUnavailable {
    /// This many nodes.
    Nodes(u32),
    /// This percentage of the cluster's nodes, and at least one.
    Percent(u8),
    /// As many nodes as leave a majority after one further failure, and at least one.
    Auto,
}

/// The order in which nodes are updated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Order {
    /// The followers by name, and then the leader's node. This is the default.
    Name,
    /// One zone at a time.
    Zone,
}

/// What a plan does if a node fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnNodeFailure {
    /// Rolls that node back, and ends the plan. This is the default.
    RollbackNode,
    /// Rolls back every node of the plan.
    RollbackAll,
    /// Pauses the plan.
    Pause,
}

/// What a plan does if a host stays unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnUnreachable {
    /// Pauses the plan. This is the default.
    Pause,
    /// Continues without the node.
    Skip,
}

/// What a plan does when a lost quorum returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnQuorumLoss {
    /// Rolls back every node of the plan. This is the default.
    RollbackAll,
    /// Pauses the plan.
    Pause,
}

/// What a plan does if the leader cannot transfer its leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OnHandoffFailure {
    /// Updates the leader's node anyway. This is the default.
    Proceed,
    /// Pauses the plan.
    Pause,
}

/// What a drain does with requests in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum InFlight {
    /// Waits up to the drain timeout, and then aborts them. This is the default.
    Drain,
    /// Waits up to the drain timeout, and reverts the node if any remain.
    Finish,
    /// Aborts them immediately.
    Abort,
    /// Lets the database hand them to its next process.
    Delegate,
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::plans::{deadlines, strategy};
    use clap::ValueEnum;
    use serde::de::DeserializeOwned;

    use super::*;

    fn assert_covers<Api: ValueEnum + Serialize, Library: DeserializeOwned>() {
        for choice in Api::value_variants() {
            serde_json::from_value::<Library>(serde_json::json!(choice)).unwrap();
        }
    }

    #[test]
    fn library_has_every_choice_of_the_api() {
        assert_covers::<strategy::Order, Order>();
        assert_covers::<strategy::OnNodeFailure, OnNodeFailure>();
        assert_covers::<strategy::OnUnreachable, OnUnreachable>();
        assert_covers::<strategy::OnQuorumLoss, OnQuorumLoss>();
        assert_covers::<strategy::OnHandoffFailure, OnHandoffFailure>();
        assert_covers::<deadlines::InFlight, InFlight>();
    }
}
