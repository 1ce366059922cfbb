//! Enables or disables automatic updates to the newest signed release, and sets the window in which
//! they run.

use std::collections::BTreeSet;

use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::plans::window::Window;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::restrictions::{Restriction, lifted_from_policy};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::validation::check_window;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRolls {
    /// The window for automatic updates. `None` disables them.
    pub window: Option<Window>,
    /// The cohorts that this cluster belongs to. A publisher can limit a release to a cohort, and
    /// only those clusters install it automatically.
    #[serde(default)]
    pub cohorts: BTreeSet<String>,
}

impl Apply for ScheduleRolls {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        // There is at most one repository, so its key is `()`.
        let repository = state.repositories.get(&()).ok_or(Refusal::NoRepository)?;
        let current = Self {
            window: repository.window.clone(),
            cohorts: repository.cohorts.clone(),
        };
        if current == *self && !state.head.is_policy_unconfirmed {
            return Ok(Reply::Unchanged);
        }
        // The window must be long enough for an update with the default strategy.
        check_window(&Strategy {
            window: self.window.clone(),
            ..Strategy::default()
        })?;
        if let Some(repository) = state.repositories.get_mut(&()) {
            repository.window = self.window.clone();
            repository.cohorts = self.cohorts.clone();
        }
        context.facts.push(Fact::RollsScheduled {
            window: self.window.clone(),
            cohorts: self.cohorts.clone(),
        });
        let mut lifted = lifted_from_policy(&current, self);
        if state.head.is_policy_unconfirmed {
            state.head.is_policy_unconfirmed = false;
            lifted.push(Restriction::RestoredPolicyWait);
        }
        context.record_lifted(lifted);
        Ok(Reply::Done)
    }
}
