//! Validates a request to update, restart or drain nodes, and stores it as a `Pending` plan.
//! `ExecutePlan` starts the plan.
//!
//! `CreatePlan` is an alias of the request type, `Spec`. The command also cancels the pending plans
//! that have expired.

use aegis_updates_model::base::limits::PENDING_PLANS_MAX;
use aegis_updates_model::plans::plan::{Plan, Status};
pub use aegis_updates_model::plans::spec::Spec as CreatePlan;
use aegis_updates_model::plans::spec::{DrainExpiry, Spec};

use crate::state_machine::apply::Context;
use crate::state_machine::approvals;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::plan_expiry::{expire_pending, has_expired};
use crate::state_machine::plan_start::add_plan;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::validation::check_request;

impl Apply for Spec {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Spec {
            release,
            nodes,
            strategy,
            drain_ms,
            data,
            kept_waits,
        } = self;
        let strategy = strategy.clone().normalized();
        let kind = self.kind();
        if approvals::applies_to(kind, &strategy) || data.restore_copy.is_some() {
            approvals::check_creator(state, context.actor, nodes.as_ref())?;
        }
        check_request(state, release.as_ref(), nodes.as_ref(), &strategy)?;
        let now_wall_ms = state.head.clock.wall_ms;
        let is_pending =
            |plan: &&Plan| plan.status == Status::Pending && !has_expired(plan, now_wall_ms);
        if state.plans.open().filter(is_pending).count() >= PENDING_PLANS_MAX {
            return Err(Refusal::TooManyPending {
                limit: PENDING_PLANS_MAX,
            });
        }
        expire_pending(state, context);
        let id = add_plan(
            state,
            context,
            kind,
            release.clone(),
            nodes.clone(),
            strategy,
        );
        // `data` is the policy for the data-loss checks. The default is not stored.
        state.plan_mut(id)?.data = Some(data.clone()).filter(|data| !data.is_default());
        state.plan_mut(id)?.kept_waits.clone_from(kept_waits);
        // A drain expires on both replicated clocks: run time, which nearly stops without a quorum,
        // and wall time.
        if let Some(drain_ms) = drain_ms {
            let drain_reason = context.reason.map(str::to_owned);
            let expiry = DrainExpiry {
                run_ms: state.run_ms().saturating_add(*drain_ms),
                wall_ms: now_wall_ms.saturating_add(*drain_ms),
            };
            let plan = state.plan_mut(id)?;
            plan.drain_expiry = Some(expiry);
            plan.detail = drain_reason;
        }
        Ok(Reply::Plan { id, revision: 1 })
    }
}
