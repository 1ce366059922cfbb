//! Publishes the discovery or the sharing policy. `ScheduleRolls` publishes the activation policy.

use aegis_updates_model::releases::distribution::{DiscoveryPolicy, SharingPolicy};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublishPolicy {
    Discovery(DiscoveryPolicy),
    Sharing(SharingPolicy),
}

impl Apply for PublishPolicy {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let current = &mut state.head.distribution;
        let fact = match *self {
            Self::Discovery(policy) if policy != current.discovery => {
                current.discovery = policy;
                Fact::DiscoveryPolicyPublished { policy }
            }
            Self::Sharing(policy) if policy != current.sharing => {
                current.sharing = policy;
                Fact::SharingPolicyPublished { policy }
            }
            _ => return Ok(Reply::Unchanged),
        };
        context.facts.push(fact);
        Ok(Reply::Done)
    }
}
