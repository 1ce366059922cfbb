//! Tracks a plan's effect on availability: how many nodes were out of rotation, and for how long.
//!
//! A node is out of rotation while it receives no client traffic. `run_ms` is the replicated run
//! clock, which nearly stops while the cluster has no quorum.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::plan::Plan;
use crate::base::ids::NodeName;

/// The effect of a plan on availability: how many nodes were out of service, and for how long.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cost {
    /// When the first node was drained, in milliseconds on the cluster's run clock.
    #[serde(rename = "began_run_ms")]
    pub first_drain_run_ms: Option<u64>,
    /// The longest time that any node was out of service, in milliseconds.
    #[serde(rename = "away_longest_ms")]
    pub longest_out_of_rotation_ms: u64,
    /// The largest number of nodes that were out of service at the same time.
    #[serde(rename = "away_most")]
    pub max_out_of_rotation: u32,
}

impl Plan {
    /// Updates the cost after a node's status changed, which may have taken it out of rotation or
    /// returned it.
    pub fn track_rotation(&mut self, name: &NodeName, run_ms: u64) {
        let Some(node) = self.nodes.get_mut(name) else {
            return;
        };
        if node.status.leaves_rotation() && node.out_of_rotation_since_run_ms.is_none() {
            node.out_of_rotation_since_run_ms = Some(run_ms);
            self.cost.first_drain_run_ms.get_or_insert(run_ms);
            let out_of_rotation = self.nodes.values();
            let out_of_rotation = out_of_rotation
                .filter(|node| node.out_of_rotation_since_run_ms.is_some())
                .count();
            self.cost.max_out_of_rotation = self
                .cost
                .max_out_of_rotation
                .max(u32::try_from(out_of_rotation).unwrap_or(u32::MAX));
        } else if node.status.is_back_in_rotation() {
            self.record_back_in_rotation(name, run_ms);
        }
    }

    /// Records that a node is back in rotation. This follows from its status or, for a skipped or
    /// failed node, from its host's report.
    pub fn record_back_in_rotation(&mut self, name: &NodeName, run_ms: u64) {
        let node = self.nodes.get_mut(name);
        if let Some(since) = node.and_then(|node| node.out_of_rotation_since_run_ms.take()) {
            let longest = &mut self.cost.longest_out_of_rotation_ms;
            *longest = run_ms.saturating_sub(since).max(*longest);
        }
    }

    /// Finalizes the cost when the plan ends, including nodes that are still out of rotation.
    pub fn finalize_cost(&mut self, run_ms: u64) {
        let out_of_rotation = self
            .nodes
            .values()
            .filter_map(|node| node.out_of_rotation_since_run_ms);
        let longest = out_of_rotation
            .map(|since| run_ms.saturating_sub(since))
            .max();
        self.cost.longest_out_of_rotation_ms = self
            .cost
            .longest_out_of_rotation_ms
            .max(longest.unwrap_or_default());
    }
}
