//! Records an approver's signature on a pending plan.
//!
//! Every member verifies the signature, so the member that accepted the request cannot forge an
//! approval. The plan's creator cannot approve it, which keeps one person from installing a release
//! alone.

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::approval::{Approval, maintenance_statement, statement};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::releases::certificate::verify_signature;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::approvals;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::wrong_status;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovePlan {
    pub plan: PlanId,
    /// The revision that the approver reviewed.
    pub revision: u64,
    /// The approver's signature over `approval::statement`.
    pub signature: Base64,
}

impl Apply for ApprovePlan {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let plan = state.plan(self.plan)?;
        if plan.status != Status::Pending {
            return Err(wrong_status(plan.id, &plan.status, "be approved"));
        }
        if plan.revision != self.revision {
            return Err(Refusal::RevisionMismatch {
                plan: plan.id,
                current: plan.revision,
                given: self.revision,
            });
        }
        // Check that the caller may approve this plan. A scope can restrict that to its own
        // approvers.
        let reject = |why: &str| {
            Err(Refusal::NotAnApprover {
                why: why.to_owned(),
            })
        };
        let Principal::Token { id, .. } = context.actor else {
            return reject("an approver's token is required; pass it with --token-file");
        };
        let Some(key) = state.tokens.get(id).and_then(|token| token.key.clone()) else {
            return reject("this token has no signing key");
        };
        if plan.creator == state.name_of(context.actor) {
            return reject("the creator of a plan cannot approve it");
        }
        let scope_approvers = approvals::scope_approvers(state, plan);
        if !scope_approvers.is_empty() && !scope_approvers.contains(id) {
            let names: Vec<&str> = scope_approvers.iter().map(String::as_str).collect();
            return reject(&format!(
                "only {} can approve plans for these nodes",
                names.join(" and ")
            ));
        }
        // Rebuild the statement that the approver had to sign, and verify the signature.
        let cluster = state.head.cluster.as_ref();
        let cluster = cluster.map_or("", |cluster| cluster.id.as_str());
        let (release, data) = (plan.release.as_ref(), plan.data.as_ref());
        let statement = match release {
            Some(release) => statement(cluster, plan.id, plan.revision, release, data),
            None => maintenance_statement(
                cluster,
                plan.id,
                plan.revision,
                plan.kind,
                &plan.strategy.hooks,
                data,
            ),
        };
        if !verify_signature(
            key.as_bytes(),
            statement.as_bytes(),
            self.signature.as_bytes(),
        ) {
            return reject("the signature does not match this token's key or this plan");
        }
        // Count each key once, so that one approver cannot supply several approvals through several
        // tokens.
        if approvals::valid_approvals(state, plan).any(|approval| approval.key == key) {
            return Ok(Reply::Unchanged);
        }
        let approval = Approval {
            by: id.clone(),
            key: key.clone(),
            revision: plan.revision,
            wall_ms: state.head.clock.wall_ms,
        };
        state.plan_mut(self.plan)?.approvals.push(approval);
        context.facts.push(Fact::PlanApproved {
            plan: self.plan,
            by: id.clone(),
            statement,
            key,
            signature: self.signature.clone(),
        });
        Ok(Reply::Done)
    }
}
