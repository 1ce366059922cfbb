//! The first command of a term.

use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::quorum_loss::judge_gap;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// The first command of a term. A gap longer than the grace, with a plan live, was a loss of quorum;
/// a mere change of leader is shorter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenTerm {
    /// The longest time without a sign of a majority since the last entry that told of it; `None` when its proposer never
    /// appended one. An election is such a sign too.
    pub idle_ms: Option<u64>,
}

impl Apply for OpenTerm {
    fn who(&self) -> Who<'_> {
        Who::Leader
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
            judge_gap(state, context, gap, "no entry was committed")?;
        }
        Ok(Reply::Done)
    }
}
