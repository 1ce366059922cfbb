//! Starts a rotation of the cluster's certificate authority (CA).
//!
//! Only the new certificate enters the Raft log. The leader writes the private key to disk before
//! it proposes this command, so a crash cannot leave the cluster with a CA that has no key.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::ca_rotation::{CaRotation, Phase, Step};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartCaRotation {
    pub certificate_pem: String,
    /// SHA-256 of the new CA's certificate.
    pub authority: Digest,
}

impl Apply for StartCaRotation {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn is_forwardable(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            certificate_pem,
            authority,
        } = self;
        // In the first phase, `Trust`, no member presents a certificate from the new CA, so the
        // rotation can restart with another CA. This is needed if the only host that held the new
        // key is lost.
        let current = state.head.ca_rotation.as_ref().map(|current| current.step);
        if current.is_some_and(|step| step.phase != Phase::Trust || step.ca_digest == *authority) {
            return Ok(Reply::Unchanged);
        }
        let step = Step {
            ca_digest: *authority,
            phase: Phase::Trust,
        };
        state.head.ca_rotation = Some(CaRotation {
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
