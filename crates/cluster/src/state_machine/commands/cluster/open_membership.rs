//! Announces a change to the Raft membership. `CloseMembership` ends it.
//!
//! Only one change can be open, and no node gets a grant meanwhile. Otherwise a grant could rely on
//! a majority that the change is about to replace. A granted node holds a slot, one unit of
//! `max_unavailable`, until it is back in service.

use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::fleet::node::Node;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenMembership {
    pub change: Change,
}

impl Apply for OpenMembership {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn is_forwardable(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let change = &self.change;
        if state.head.membership.open_change.as_ref() == Some(change) {
            return Ok(Reply::Unchanged);
        }
        check(state, change)?;
        state.head.membership.open_change = Some(change.clone());
        context.facts.push(Fact::MembershipOpened {
            change: describe(state, change),
        });
        Ok(Reply::Done)
    }
}

/// A change to the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Promote {
        node: NodeName,
    },
    Demote {
        node: NodeName,
    },
    Add {
        member: MemberId,
    },
    /// `reachable` means that the leader saw the host within the last `RECONNECT_GRACE`.
    Remove {
        node: NodeName,
        reachable: bool,
    },
}

/// Checks a membership change against the replicated state.
pub fn check(state: &State, change: &Change) -> Result<(), Refusal> {
    if state.head.membership.is_changing() {
        return Err(Refusal::MembershipChanging);
    }
    // A node that holds a slot may be down, so a change could cost the majority. An unreachable
    // member can be removed regardless: the slot holder may be waiting for a majority that only its
    // replacement can complete.
    let blocks_change = |holder: &&Node| match change {
        Change::Remove { node, reachable } => *reachable && holder.name != *node,
        _ => true,
    };
    let mut holders = state.nodes.values().filter(|node| node.slot.is_some());
    if let Some(blocking_node) = holders.find(blocks_change) {
        return Err(Refusal::SlotHeld {
            node: blocking_node.name.clone(),
        });
    }
    check_change(state, change)
}

/// Checks the rules for each kind of change: the voter limit, the last voter, and the removal of a
/// reachable node from an active plan.
fn check_change(state: &State, change: &Change) -> Result<(), Refusal> {
    let membership = &state.head.membership;
    let limit = state
        .head
        .cluster
        .as_ref()
        .map_or(0, |cluster| cluster.settings.voters_max);
    match change {
        Change::Add { .. } => Ok(()),
        Change::Promote { node } => {
            state.node(node)?;
            if membership.voters.len() >= limit {
                Err(Refusal::VotersFull { limit })
            } else {
                Ok(())
            }
        }
        Change::Demote { node } => {
            let member = state.node(node)?.member;
            check_not_last_voter(state, member)
        }
        Change::Remove { node, reachable } => {
            let target = state.node(node)?;
            match state.active_plan_of(node) {
                Some(plan) if *reachable => Err(Refusal::NodeBusy {
                    node: node.clone(),
                    plan: plan.id,
                }),
                _ => check_not_last_voter(state, target.member),
            }
        }
    }
}

fn check_not_last_voter(state: &State, member: MemberId) -> Result<(), Refusal> {
    let voters = &state.head.membership.voters;
    // The remaining voters can form a majority unless there are none.
    if voters.contains(&member) && majority(voters.len() - 1) > voters.len() - 1 {
        return Err(Refusal::WouldLoseQuorum {
            detail: "the node is the last voter".to_owned(),
        });
    }
    Ok(())
}

/// Describes the change for the journal.
fn describe(state: &State, change: &Change) -> String {
    match change {
        Change::Add { member } => match state.node_of_member(*member) {
            Some(node) => format!("add {}", node.name),
            None => format!("add member {member}"),
        },
        Change::Promote { node } => format!("promote {node}"),
        Change::Demote { node } => format!("demote {node}"),
        Change::Remove { node, .. } => format!("remove {node}"),
    }
}
