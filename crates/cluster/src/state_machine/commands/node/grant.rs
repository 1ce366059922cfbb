//! Applies a grant: the leader's decision to update, drain or roll back one node.
//!
//! A grant gives the node a slot and a new intent with the next generation. Other entries can
//! commit between the leader's decision and the grant, so every member repeats the safety checks in
//! `gates`. Otherwise a delayed grant could take down one database too many.
//!
//! A node's commit point is the permit to restart it, after which only a rollback undoes the
//! update. `run_ms` is the replicated clock that nearly stops without a quorum.

use aegis_updates_model::base::ids::{Generation, NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Evidence, Goal, GrantInfo, Intent, OthersHealthy};
use aegis_updates_model::fleet::node::{Node, Slot};
use aegis_updates_model::plans::gates::BlockedGate;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Kind;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::gates::ObservedHealth;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{progress, stale_decision, transition_node};
use crate::state_machine::{data_checks, gates};

/// The grant carries the health samples that it is based on. Only the leader receives samples, and
/// every member must reach the same result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub plan: PlanId,
    /// The plan's revision when the leader decided.
    pub revision: u64,
    pub node: NodeName,
    /// The node's generation when the leader decided.
    #[serde(rename = "after")]
    pub expected_generation: Generation,
    pub purpose: Purpose,
    /// The health samples. In a large cluster, this lists only the nodes that `others` does not
    /// cover.
    pub evidence: Vec<Evidence>,
    /// In a large cluster, a summary of the healthy nodes that `evidence` omits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub others: Option<OthersHealthy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Moves the node to the plan's target. Restart and drain plans use this too.
    Update,
    /// Moves the node back to its previous binary. An unhealthy node does not need a free slot.
    Rollback {
        #[serde(rename = "marked")]
        is_unhealthy: bool,
    },
}

impl Apply for Grant {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let health = self.health(state);
        self.validate(state, context, &health)?;
        let was_healthy = health.healthy(&self.node) == Some(true);
        // Build the node's new intent.
        let goal = self.goal(state)?;
        let plan = state.plan(self.plan)?;
        let deadlines = match self.purpose {
            Purpose::Update => plan.strategy.deadlines.clone(),
            Purpose::Rollback { .. } => plan.strategy.deadlines.for_rollback(),
        };
        let is_forward = plan.is_advancing();
        let (run_ms, term) = (state.run_ms(), context.position.term);
        let goal_name = goal.name().to_owned();
        let intent = Intent {
            generation: self.expected_generation.next(),
            plan: self.plan,
            goal,
            deadlines,
            grant: Some(GrantInfo {
                term,
                run_ms,
                was_healthy,
            }),
            hard_fork: plan.strategy.hard_fork,
            restart: plan.kind == Kind::Restart,
            hooks: plan.strategy.hooks.clone(),
            backup_to_restore: plan.backup_to_restore(&self.node),
            data_policy: data_checks::policy(plan, &self.node, !is_forward),
        };
        // Update the node's status in the plan, then give it the intent and a slot. A node that
        // already holds a slot keeps it.
        transition_node(state, context, self.plan, &self.node, |status| {
            if is_forward {
                status.grant()
            } else {
                status.grant_rollback()
            }
        })?;
        let node = state.node_mut(&self.node)?;
        let is_new_slot = node.slot.is_none();
        let slot = Slot {
            plan: self.plan,
            was_healthy,
            initial_digest: node.database.digest,
            since_run_ms: run_ms,
        };
        node.slot.get_or_insert(slot);
        node.generation = node.generation.next();
        node.result = None;
        node.intent = Some(intent);
        context.facts.push(Fact::Granted {
            plan: self.plan,
            node: self.node.clone(),
            generation: node.generation,
            goal: goal_name,
            leader: context.position.leader,
            first: is_new_slot,
            evidence: self.evidence.clone(),
            others: self.others.clone(),
        });
        Ok(Reply::Done)
    }
}

impl Grant {
    /// Expands the recorded samples into the health of each node.
    fn health<'a>(&'a self, state: &'a State) -> ObservedHealth<'a> {
        let others = self.others.as_ref();
        let others = others.map(|others| others.covered_nodes(&self.evidence, state.nodes.keys()));
        let others = others.unwrap_or_default().into_iter();
        let listed = self
            .evidence
            .iter()
            .map(|health| (&health.node, health.healthy));
        ObservedHealth::new(others.map(|name| (name, true)).chain(listed))
    }

    /// Rejects the grant if the plan or node has changed since the decision, or if a safety check
    /// fails.
    fn validate(
        &self,
        state: &State,
        context: &Context<'_>,
        health: &ObservedHealth<'_>,
    ) -> Result<(), Refusal> {
        let plan = state.plan(self.plan)?;
        let node = state.node(&self.node)?;
        if plan.revision != self.revision {
            let (id, revision) = (plan.id, plan.revision);
            return Err(stale_decision(format!(
                "plan {id} is at revision {revision}"
            )));
        }
        if node.generation != self.expected_generation {
            let (name, generation) = (&node.name, node.generation);
            return Err(stale_decision(format!(
                "{name} is at generation {generation}"
            )));
        }
        let status = &progress(state, plan.id, &node.name)?.status;
        if !self.is_wanted(plan, node, status, health) {
            return Err(stale_decision(format!(
                "{} is {} and the plan is {}",
                node.name,
                status.name(),
                plan.status
            )));
        }
        gates::membership(state, plan, node).map_err(gate_refusal)?;
        let blocked = match self.purpose {
            Purpose::Update => gates::for_update(state, health, plan, node),
            Purpose::Rollback { is_unhealthy } => {
                // This flag bypasses the slot and database checks, so it counts only if the samples
                // confirm it. Otherwise it could stop a healthy database outside the budget.
                let is_confirmed_unhealthy = is_unhealthy && health.is_unhealthy(&node.name);
                gates::for_rollback(state, health, plan, node, is_confirmed_unhealthy)
            }
        };
        blocked
            .into_iter()
            .next()
            .map_or(Ok(()), |first| Err(gate_refusal(first)))?;
        gates::check_leadership_transferred(state, Some(context.position.leader), node)
            .map_err(gate_refusal)
    }

    /// Returns whether the plan still needs this action on the node.
    fn is_wanted(
        &self,
        plan: &Plan,
        node: &Node,
        status: &progress::Status,
        health: &ObservedHealth<'_>,
    ) -> bool {
        let can_advance = plan.is_advancing() && plan.all_staged() && !node.is_past_commit_point();
        match self.purpose {
            Purpose::Update => can_advance && status.grant().is_ok(),
            // A plan of kind `Rollback` runs forward, towards each node's previous binary. Its
            // unhealthy nodes use the rollback checks: their current binary may be the cause of the
            // outage, so the update checks might never pass.
            Purpose::Rollback { is_unhealthy } if plan.is_running_rollback_plan() => {
                is_unhealthy
                    && health.is_unhealthy(&node.name)
                    && can_advance
                    && status.grant().is_ok()
            }
            Purpose::Rollback { .. } => {
                let is_covered_by_rollback =
                    plan.status == Status::RollingBack && plan.rolls_back(&node.name);
                is_covered_by_rollback && status.grant_rollback().is_ok()
            }
        }
    }

    /// Returns what the host must do: drain the node, or install the target or the previous binary.
    fn goal(&self, state: &State) -> Result<Goal, Refusal> {
        let missing_error = |item: &str| Refusal::Internal {
            detail: format!("{} of {} has no {item}", self.node, self.plan),
        };
        if state.plan(self.plan)?.kind == Kind::Drain {
            return Ok(Goal::Drain);
        }
        let previous_binary = progress(state, self.plan, &self.node)?
            .rollback_target
            .clone();
        let previous_binary = previous_binary.ok_or_else(|| missing_error("rollback target"))?;
        let plan = state.plan(self.plan)?;
        let target = || {
            let target = plan.target_of(&self.node);
            target.ok_or_else(|| missing_error("target"))
        };
        Ok(match self.purpose {
            Purpose::Update => Goal::Update {
                target: target()?,
                rollback_target: previous_binary,
                back_up_data: plan.backs_up_data(),
                is_rollback_plan: plan.kind == Kind::Rollback,
                irreversible: plan.is_irreversible(),
            },
            Purpose::Rollback { is_unhealthy } if plan.is_running_rollback_plan() => {
                Goal::Rollback {
                    target: target()?,
                    is_unhealthy,
                    must_keep_writes: false,
                }
            }
            Purpose::Rollback { is_unhealthy } => Goal::Rollback {
                target: previous_binary,
                is_unhealthy,
                // Only an operator's rollback may discard client writes.
                must_keep_writes: !plan.is_manual_rollback,
            },
        })
    }
}

fn gate_refusal(blocked: BlockedGate) -> Refusal {
    Refusal::GateShut { blocked }
}
