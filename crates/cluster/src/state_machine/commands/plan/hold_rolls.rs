//! Places a hold, which keeps every plan from disrupting another node until the hold is released or
//! expires. Rollbacks are exempt. A roll is a rolling update.

use aegis_updates_model::plans::hold::Hold;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Each actor has one hold. Repeating the command replaces it, and the TTL counts from then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldRolls {
    pub ttl_ms: u64,
}

impl Apply for HoldRolls {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let holder = state.name_of(context.actor);
        let reason = context.reason.unwrap_or("no reason was given").to_owned();
        let until_wall_ms = state.head.clock.wall_ms.saturating_add(self.ttl_ms);
        let hold = Hold {
            reason: reason.clone(),
            since_wall_ms: Some(state.head.clock.wall_ms),
            until_wall_ms,
        };
        state.head.holds.insert(holder, hold);
        context.facts.push(Fact::RollsHeld {
            reason,
            until_wall_ms,
        });
        Ok(Reply::Done)
    }
}
