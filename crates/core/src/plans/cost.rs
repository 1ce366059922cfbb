//! What a plan costs its cluster: nodes out of the balancer, and for how long.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::plan::Plan;
use crate::base::ids::NodeName;

/// The effect of a plan on availability: how many nodes were out of rotation, and for how long.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cost {
    /// When the first node was drained, in milliseconds on the cluster's run clock.
    pub began_run_ms: Option<u64>,
    /// The longest time that any node was out of rotation, in milliseconds.
    pub away_longest_ms: u64,
    /// The largest number of nodes that were out of rotation at the same time.
    pub away_most: u32,
}

impl Plan {
    /// A node entered another status: it may have left the balancer with it, or come back.
    pub fn count_away(&mut self, name: &NodeName, run_ms: u64) {
        let Some(node) = self.nodes.get_mut(name) else {
            return;
        };
        if node.status.leaves_balancer() && node.away_since_run_ms.is_none() {
            node.away_since_run_ms = Some(run_ms);
            self.cost.began_run_ms.get_or_insert(run_ms);
            let away = self.nodes.values();
            let away = away.filter(|node| node.away_since_run_ms.is_some()).count();
            self.cost.away_most = self
                .cost
                .away_most
                .max(u32::try_from(away).unwrap_or(u32::MAX));
        } else if node.status.serves_again() {
            self.is_back(name, run_ms);
        }
    }

    /// A node serves again, as its status says or, once that was skipped or has failed, as its host does.
    pub fn is_back(&mut self, name: &NodeName, run_ms: u64) {
        let node = self.nodes.get_mut(name);
        if let Some(since) = node.and_then(|node| node.away_since_run_ms.take()) {
            let longest = &mut self.cost.away_longest_ms;
            *longest = run_ms.saturating_sub(since).max(*longest);
        }
    }

    /// The plan ends, and some may be out of it still.
    pub fn end_count(&mut self, run_ms: u64) {
        let away = self
            .nodes
            .values()
            .filter_map(|node| node.away_since_run_ms);
        let longest = away.map(|since| run_ms.saturating_sub(since)).max();
        self.cost.away_longest_ms = self.cost.away_longest_ms.max(longest.unwrap_or_default());
    }
}
