//! The first command that a new Raft leader proposes. It opens the leader's term, and every other
//! command is rejected until it is applied.

use aegis_updates_model::base::limits::{IDLE_TICK_INTERVAL, TICK_INTERVAL};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::quorum_loss::check_commit_gap;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Also reports the gap before the term. A gap longer than `quorum_loss_grace_ms` is a quorum loss
/// for the active plans; an ordinary leader change is shorter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTerm {
    /// The longest interval in which the new leader had no evidence that a majority was up. It is
    /// measured from the last entry that gave such evidence, and an election also counts as
    /// evidence. The time between an idle cluster's ticks is excluded. `None` if the new leader
    /// never appended such an entry.
    pub idle_ms: Option<u64>,
}

impl OpenTerm {
    /// Builds the command for a term that follows a gap of `gap_ms` in the log.
    ///
    /// Without a pending deadline, as in a paused plan, a healthy cluster also leaves gaps. Only
    /// the time since a tick was certainly due is then evidence of an outage.
    pub fn after(state: &State, gap_ms: Option<u64>) -> Self {
        let expected_ms = if state.has_pending_deadline() {
            0
        } else {
            IDLE_TICK_INTERVAL.0 + TICK_INTERVAL.0
        };
        Self {
            idle_ms: gap_ms.map(|gap_ms| gap_ms.saturating_sub(expected_ms)),
        }
    }
}

impl Apply for OpenTerm {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let idle_ms = self.idle_ms;
        if state.head.term.opened {
            return Err(Refusal::TermAlreadyOpen);
        }
        state.head.term.opened = true;
        let leader = context.position.leader;
        let node = state.node_of_member(leader).map(|node| node.name.clone());
        context.facts.push(Fact::TermOpened {
            leader,
            node,
            idle_ms,
        });
        if let Some(gap) = idle_ms {
            check_commit_gap(state, context, gap, "no entry was committed")?;
        }
        Ok(Reply::Done)
    }
}
