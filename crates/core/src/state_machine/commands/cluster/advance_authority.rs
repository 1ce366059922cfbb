//! The replacement of the cluster's CA enters its next phase, once every member has done what the present one asks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::ids::NodeName;
use crate::fleet::ca_replacement::{Replacement, Step};
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceAuthority {
    /// What they have done.
    pub step: Step,
    /// Those whom the leader heard say so within `HEALTH_AGE_MAX`.
    pub ready: BTreeSet<NodeName>,
}

impl Apply for AdvanceAuthority {
    fn who(&self) -> Who<'_> {
        Who::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { step, ready } = self;
        let stale = |detail: &str| {
            let detail = detail.to_owned();
            Err(Refusal::StaleDecision { detail })
        };
        let Some(known) = state.head.authority.as_ref().filter(|it| it.step == *step) else {
            return stale("the CA rotation is no longer in this phase");
        };
        // A host that joined after the leader looked would be shown certificates that it does not trust.
        if state.nodes.keys().any(|node| !ready.contains(node)) {
            return stale("a member has not completed this phase of the CA rotation");
        }
        let (authority, phase) = (step.authority, step.phase.next());
        let certificate_pem = known.certificate_pem.clone();
        state.head.authority = phase.map(|phase| Replacement {
            certificate_pem,
            step: Step { authority, phase },
        });
        context
            .facts
            .push(Fact::AuthorityReplaced { authority, phase });
        Ok(Reply::Done)
    }
}
