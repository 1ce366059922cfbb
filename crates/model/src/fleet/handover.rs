//! The leadership of a database that elects no leader, such as Valkey.
//!
//! Its leader hands over before it stops, and may take the role back when the plan has ended. Each
//! host stores its own `Standing` and reports it in its samples. None of it is replicated.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::ids::PlanId;

/// What a host reports if its database requires a handover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Handover {
    /// The `hand_back` setting.
    pub hands_back: bool,
    /// The cluster has no other node to hand over to.
    pub is_alone: bool,
    pub standing: Standing,
    /// Why a transfer could be neither completed nor aborted.
    pub stuck: Option<String>,
    /// The file in which the host stores `standing`.
    pub file: String,
}

/// A node's role apart from the transfers that plans make.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The node leads, or has not been seen to follow.
    #[default]
    Leader,
    /// The node follows, or leads only because a plan made it the successor.
    Follower,
    /// The node has handed over, and takes the role back when `plan` has ended.
    Lent { plan: PlanId },
    /// The hand-back failed.
    Displaced { why: String },
}

/// The part of the cluster state that one node's transfers depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HandoverFacts {
    /// The `host:port` at which the other members reach this node's database.
    pub address: String,
    pub active_plans: Vec<PlanId>,
    /// The plan of this node's intent.
    pub plan: Option<PlanId>,
    /// That plan covers no other node.
    pub is_only_node: bool,
    /// The other nodes that are drained, being updated or marked down.
    pub unavailable: BTreeSet<String>,
    /// Why this node must not take the leadership back now.
    pub obstacle: Option<&'static str>,
}

impl Standing {
    /// Returns the standing after the database's role was read while no transfer was running.
    pub fn with_role(&self, is_leader: bool, facts: &HandoverFacts) -> Self {
        match (self, is_leader) {
            // Otherwise a successor that hands over in the same plan would claim the role too.
            (Self::Follower | Self::Displaced { .. }, true) if !facts.active_plans.is_empty() => {
                self.clone()
            }
            (_, true) => Self::Leader,
            (Self::Leader, false) => Self::Follower,
            (_, false) => self.clone(),
        }
    }

    /// Returns the standing of a node that is being drained.
    ///
    /// A failed hand-back is tried again only in a plan for this node alone. In any other plan, the
    /// current leader may claim the role.
    pub fn at_drain(&self, facts: &HandoverFacts) -> Self {
        match (self, facts.plan) {
            _ if self.is_hand_back_due(&facts.active_plans) && !facts.is_only_node => {
                Self::Displaced {
                    why: "another plan drained the node first".to_owned(),
                }
            }
            (Self::Leader | Self::Lent { .. }, Some(plan)) => Self::Lent { plan },
            (Self::Displaced { .. }, Some(plan)) if facts.is_only_node => Self::Lent { plan },
            _ => self.clone(),
        }
    }

    pub fn is_hand_back_due(&self, active_plans: &[PlanId]) -> bool {
        matches!(self, Self::Lent { plan } if !active_plans.contains(plan))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_claim_is_renewed_only_by_a_plan_for_this_node_alone() {
        let plan = PlanId(2);
        let mut facts = HandoverFacts {
            active_plans: vec![plan],
            plan: Some(plan),
            ..HandoverFacts::default()
        };
        let standing = Standing::Lent { plan: PlanId(1) }.at_drain(&facts);
        assert!(matches!(standing, Standing::Displaced { .. }));
        assert_eq!(standing.with_role(true, &facts).at_drain(&facts), standing);
        facts.is_only_node = true;
        assert_eq!(standing.at_drain(&facts), Standing::Lent { plan });
    }
}
