//! Releases holds, which are operators' temporary stops on rolling updates. By default it releases
//! only the caller's own hold.

use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::journal::record::actor_name;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::{hold_gates, wall_clock};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseHold {
    /// Releases every hold.
    pub all: bool,
    /// Releases this holder's hold instead of the caller's. The name is the one shown in listings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "of")]
    pub holder: Option<String>,
}

impl Apply for ReleaseHold {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let caller = state.name_of(context.actor);
        let is_requested_holder = |stored_name: &String| {
            self.holder
                .as_ref()
                .map_or(*stored_name == caller, |holder| {
                    actor_name(stored_name) == holder
                })
        };
        let is_selected = |stored_name: &String| self.all || is_requested_holder(stored_name);
        let expired_ms = wall_clock::final_hold_expiry_ms(state);
        let holds = state
            .head
            .holds
            .iter()
            .filter(|(_, hold)| hold.until_wall_ms > expired_ms);
        let (released, kept): (Vec<String>, Vec<String>) =
            holds.map(|(name, _)| name.clone()).partition(is_selected);
        if released.is_empty() {
            let others =
                Vec::from_iter(hold_gates::active_holds(state).map(|(name, _)| name.clone()));
            return if others.is_empty() {
                Ok(Reply::Unchanged)
            } else {
                Err(Refusal::HeldByOthers { by: others })
            };
        }
        // This also deletes expired holds.
        state
            .head
            .holds
            .retain(|stored_name, _| kept.contains(stored_name));
        context.facts.push(Fact::HoldReleased { of: released });
        Ok(Reply::Done)
    }
}
