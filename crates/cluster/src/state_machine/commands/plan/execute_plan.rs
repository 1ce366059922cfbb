//! Starts a pending plan. The checks from its creation run again, because the cluster may have
//! changed since.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::approval::Approval;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::spec::Kind;
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::plan_expiry::{expire_pending, has_expired};
use crate::state_machine::plan_start::{
    check_no_conflict, check_ready_to_start, set_targets, start,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::wrong_status;
use crate::state_machine::validation::check_request;
use crate::state_machine::{approvals, no_return, preconditions, restart};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutePlan {
    pub plan: PlanId,
    /// If set, the plan must still be at this revision, which is the one that the operator
    /// previewed.
    pub revision: Option<u64>,
    /// If set, the cluster must still match this digest from the preview
    /// (`preconditions::preview_digest`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "basis")]
    pub preview_digest: Option<Digest>,
}

impl Apply for ExecutePlan {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            plan: id,
            revision,
            preview_digest: expected_digest,
        } = *self;
        let mut plan = state.plan(id)?.clone();
        // An earlier plan may have converted the data of other nodes, which makes this one
        // irreversible too.
        if let Some(release) = &mut plan.release {
            release.irreversible |=
                no_return::is_inherited(state, release, plan.requested_nodes.as_ref());
        }
        // Executing a plan that is already running is a no-op.
        if plan.executed_wall_ms.is_some() && plan.status.is_active() {
            return Ok(Reply::Unchanged);
        }
        if plan.status != Status::Pending {
            return Err(wrong_status(id, &plan.status, "be executed"));
        }
        if has_expired(&plan, state.head.clock.wall_ms) {
            return Err(Refusal::WrongStatus {
                plan: id,
                status: "expired".to_owned(),
                event: "be executed".to_owned(),
            });
        }
        if let Some(given) = revision.filter(|given| *given != plan.revision) {
            return Err(Refusal::RevisionMismatch {
                plan: id,
                current: plan.revision,
                given,
            });
        }
        // Check the plan against the cluster as it is now.
        let names = plan
            .requested_nodes
            .clone()
            .unwrap_or_else(|| state.nodes.keys().cloned().collect());
        check_no_conflict(state, plan.kind, &plan.strategy, &names)?;
        let (release, nodes) = (plan.release.as_ref(), plan.requested_nodes.as_ref());
        // Some plans become invalid once the members or administrators change.
        preconditions::check_identity_epoch(state, &plan)?;
        if expected_digest.is_some_and(|expected_digest| {
            Some(expected_digest) != preconditions::preview_digest(state, nodes)
        }) {
            return Err(Refusal::PreviewOutdated);
        }
        match plan.kind {
            Kind::Rollback => super::restore_backups::check_still_valid(state, &plan)?,
            _ => check_request(state, release, nodes, &plan.strategy)?,
        }
        check_ready_to_start(state, &names)?;
        let targets = match plan.kind {
            Kind::Restart => restart::targets(state, &names)?,
            Kind::Update | Kind::Drain | Kind::Rollback => BTreeMap::new(),
        };
        // Check approvals last, so that an operator does not collect them only to be rejected for
        // another reason.
        approvals::check(state, &plan)?;
        // Keep only the approvals that counted, and start the plan.
        let given: Vec<Approval> = approvals::valid_approvals(state, &plan).cloned().collect();
        let stored_plan = state.plan_mut(id)?;
        (stored_plan.approvals, stored_plan.release) = (given, plan.release);
        expire_pending(state, context);
        set_targets(state, id, targets)?;
        start(state, context, id, &names)?;
        Ok(Reply::Plan {
            id,
            revision: plan.revision,
        })
    }
}
