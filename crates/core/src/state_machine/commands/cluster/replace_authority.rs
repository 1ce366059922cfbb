//! An administrator replaces the cluster's CA. Only the new one's certificate is in the log; the leader, which made its
//! key, has it on disk before it proposes this.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::fleet::ca_replacement::{Phase, Replacement, Step};
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceAuthority {
    pub certificate_pem: String,
    /// SHA-256 of that certificate.
    pub authority: Digest,
}

impl Apply for ReplaceAuthority {
    fn who(&self) -> Who<'_> {
        Who::Client
    }

    fn is_carried(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            certificate_pem,
            authority,
        } = self;
        // While nobody shows a certificate of the new CA it can still give way to another: its key may have been lost
        // with the one host that held it.
        let known = state.head.authority.as_ref().map(|known| known.step);
        if known.is_some_and(|step| step.phase != Phase::Trust || step.authority == *authority) {
            return Ok(Reply::Unchanged);
        }
        let step = Step {
            authority: *authority,
            phase: Phase::Trust,
        };
        state.head.authority = Some(Replacement {
            certificate_pem: certificate_pem.clone(),
            step,
        });
        context.facts.push(Fact::AuthorityReplaced {
            authority: *authority,
            phase: Some(Phase::Trust),
        });
        Ok(Reply::Done)
    }
}
