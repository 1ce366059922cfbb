//! The values of the options that offer a choice.

pub use aegis_updates_model::plans::deadlines::InFlight;
pub use aegis_updates_model::plans::strategy::{
    OnHandoffFailure, OnNodeFailure, OnQuorumLoss, OnUnreachable, Order,
};

/// What a plan does to its nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlanKind {
    /// Installs a release.
    #[default]
    Update,
    /// Restarts each node with its current binary and its latest settings.
    Restart,
    /// Drains one node. The plan stays active for as long as the node is drained.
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
