//! Accepts a host's request for a permit: a short lease to drain, restart or start its database.
//!
//! The leader appends the request only if its own health checks pass. Every member then checks it
//! against the replicated state. An accepted restart permit is the node's commit point, after which
//! only a rollback undoes the update.
//!
//! A grant is the leader's earlier decision to disrupt the node. The intent is the desired state
//! that it set, and the generation is the intent's version. The start permit is used only in a hard
//! fork, which stops every database before it starts any.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::GRANT_AGE_MAX;
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::node::Cutover;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::no_return;
use crate::state_machine::permits::check_permit;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// A permit request from the node's host.
///
/// A drain permit also needs a recent grant from the current term. Otherwise a host could take its
/// node out of rotation based on health samples that are no longer true.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptPermit {
    pub node: NodeName,
    pub permit: Permit,
}

impl Apply for AcceptPermit {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Host(&self.node)
    }

    fn is_forwardable(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { node: name, permit } = self;
        let node = state.node(name)?;
        check_permit(state, node, permit)?;
        let Some(intent) = &node.intent else {
            return Err(Refusal::StaleGeneration {
                node: name.clone(),
                newest: node.generation.to_string(),
            });
        };
        if permit.kind == PermitKind::Drain
            && let Some(grant_info) = &intent.grant
        {
            if grant_info.term != context.position.term {
                return Err(Refusal::GrantOfOldTerm { node: name.clone() });
            }
            if state.run_ms().saturating_sub(grant_info.run_ms) > GRANT_AGE_MAX.0 {
                return Err(Refusal::GrantTooOld { node: name.clone() });
            }
        }
        // The checks have passed. Record the permit, replacing an earlier attempt of the same kind.
        let plan = intent.plan;
        let target_digest = intent.goal.target_binary().map(|binary| binary.digest);
        let node = state.node_mut(name)?;
        if permit.kind == PermitKind::Start {
            node.cutover = target_digest.map(Cutover::MayStart);
        }
        node.open_permits
            .retain(|open| (open.kind, open.generation) != (permit.kind, permit.generation));
        node.open_permits.push(permit.clone());
        if let Some(progress) = state.plan_mut(plan)?.nodes.get_mut(name) {
            progress.permitted = true;
        }
        if permit.kind == PermitKind::Restart {
            no_return::mark_passed(state.plan_mut(plan)?, context, name);
        }
        let Permit {
            generation,
            kind,
            attempt,
        } = permit.clone();
        context.facts.push(Fact::Permitted {
            node: name.clone(),
            generation,
            kind,
            attempt,
        });
        Ok(Reply::Done)
    }
}
