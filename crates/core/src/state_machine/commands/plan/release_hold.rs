//! Releases holds, which are operators' temporary stops on rolling updates. By default it releases
//! only the caller's own hold.

use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::journal::record::actor_name;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::hold_gates;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseHold {
    /// Releases every hold.
    pub all: bool,
    /// Releases this holder's hold instead of the caller's. The name is the one shown in listings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<String>,
}

impl Apply for ReleaseHold {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let own = state.name_of(context.actor);
        let named = |by: &String| {
            self.of
                .as_ref()
                .map_or(*by == own, |of| actor_name(by) == of)
        };
        let is_selected = |by: &String| self.all || named(by);
        let found = hold_gates::holds(state).map(|(by, _)| by.clone());
        let (ended, others): (Vec<String>, Vec<String>) = found.partition(is_selected);
        if ended.is_empty() {
            return if others.is_empty() {
                Ok(Reply::Unchanged)
            } else {
                Err(Refusal::HeldByOthers { by: others })
            };
        }
        // This also deletes expired holds.
        state.head.holds.retain(|by, _| others.contains(by));
        context.facts.push(Fact::HoldReleased { of: ended });
        Ok(Reply::Done)
    }
}
