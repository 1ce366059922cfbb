//! Enables or disables automatic updates to the newest signed release, and sets the window in which
//! they run.

use std::collections::BTreeSet;

use aegis_updates_model::base::nullable;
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

/// A field that is `None` keeps its current value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRolls {
    /// The window for automatic updates. `Some(None)` disables them.
    #[serde(default, deserialize_with = "nullable::deserialize")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Option<Window>>,
    /// The cohorts that this cluster belongs to. A publisher can limit a release to a cohort, and
    /// only those clusters install it automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cohorts: Option<BTreeSet<String>>,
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
        let window = self.window.as_ref().unwrap_or(&repository.window).clone();
        let cohorts = self.cohorts.as_ref().unwrap_or(&repository.cohorts).clone();
        // Only a caller who names the window confirms a restored one.
        let confirms = state.head.is_policy_unconfirmed && self.window.is_some();
        if window == repository.window && cohorts == repository.cohorts && !confirms {
            return Ok(Reply::Unchanged);
        }
        // The window must be long enough for an update with the default strategy.
        check_window(&Strategy {
            window: window.clone(),
            ..Strategy::default()
        })?;
        let mut lifted = lifted_from_policy(repository, window.as_ref(), &cohorts);
        if let Some(repository) = state.repositories.get_mut(&()) {
            repository.window.clone_from(&window);
            repository.cohorts.clone_from(&cohorts);
        }
        context.facts.push(Fact::RollsScheduled { window, cohorts });
        if confirms {
            state.head.is_policy_unconfirmed = false;
            lifted.push(Restriction::RestoredPolicyWait);
        }
        context.record_lifted(lifted);
        Ok(Reply::Done)
    }
}
