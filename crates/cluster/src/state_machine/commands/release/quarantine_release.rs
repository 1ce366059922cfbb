//! Quarantines a release at an operator's request, so that no plan can install it.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::releases::quarantine::{Cause, Quarantine};
use serde::{Deserialize, Serialize};

use crate::journal::record::actor_name;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::quarantine;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuarantineRelease {
    pub sha256: Digest,
    pub version: String,
}

impl Apply for QuarantineRelease {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let quarantine = Quarantine {
            sha256: self.sha256,
            version: self.version.clone(),
            cause: Cause::Operator {
                name: actor_name(&state.name_of(context.actor)).to_owned(),
            },
            reason: context.reason.unwrap_or_default().to_owned(),
            since_wall_ms: state.head.clock.wall_ms,
        };
        if quarantine::put(state, context, quarantine) {
            Ok(Reply::Done)
        } else {
            Ok(Reply::Unchanged)
        }
    }
}
