//! Advances the rotation of the cluster's certificate authority (CA) to its next phase, once every
//! member has completed the current one.
//!
//! This keeps members at most one phase apart, so none of them rejects another's certificate.

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::ca_rotation::{CaRotation, Step};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceCaRotation {
    /// The CA and phase that the members have completed.
    pub step: Step,
    /// The nodes that reported completing it within the last `HEALTH_AGE_MAX`.
    pub ready: BTreeSet<NodeName>,
}

impl Apply for AdvanceCaRotation {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { step, ready } = self;
        let reject_as_stale = |detail: &str| {
            let detail = detail.to_owned();
            Err(Refusal::StaleDecision { detail })
        };
        let Some(rotation) = state
            .head
            .ca_rotation
            .as_ref()
            .filter(|current| current.step == *step)
        else {
            return reject_as_stale("the CA rotation is no longer in this phase");
        };
        // A host may have joined after the leader decided. Advancing would present it with
        // certificates that it does not trust.
        if state.nodes.keys().any(|node| !ready.contains(node)) {
            return reject_as_stale("a member has not completed this phase of the CA rotation");
        }
        // There is no phase after the last one, which ends the rotation.
        let (authority, phase) = (step.ca_digest, step.phase.next());
        let certificate_pem = rotation.certificate_pem.clone();
        state.head.ca_rotation = phase.map(|phase| CaRotation {
            certificate_pem,
            step: Step {
                ca_digest: authority,
                phase,
            },
        });
        context
            .facts
            .push(Fact::AuthorityReplaced { authority, phase });
        Ok(Reply::Done)
    }
}
