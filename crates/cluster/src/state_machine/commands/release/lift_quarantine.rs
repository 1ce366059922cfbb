//! Removes a release from quarantine so that it can be installed again, for example because the
//! host caused its failure. A revocation by the publisher cannot be lifted.

use aegis_updates_model::base::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiftQuarantine {
    pub sha256: Digest,
}

impl Apply for LiftQuarantine {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let sha256 = self.sha256;
        let entry = state.quarantine.get(&sha256);
        let entry = entry.ok_or(Refusal::NotQuarantined { sha256 })?;
        let version = entry.version.clone();
        if entry.is_revoked() {
            let why = entry.to_string();
            return Err(Refusal::Revoked { version, why });
        }
        state.quarantine.remove(&sha256);
        context
            .facts
            .push(Fact::QuarantineLifted { version, sha256 });
        Ok(Reply::Done)
    }
}
