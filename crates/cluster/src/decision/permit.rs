//! The leader's checks before it appends a permit to the Raft log.
//!
//! A permit is the lease that a host requests immediately before it drains or restarts its node.
//! The cluster may have changed since the leader chose the node, so the safety checks run again.
//! `cache_barrier` also delays a restart until cache invalidations have reached the other members.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::CACHE_BARRIER_MAX;
use aegis_updates_model::fleet::intent::{Goal, Permit};
use aegis_updates_model::fleet::view::{ClusterView, Host};
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::progress::{Progress, Status, Step};

use crate::decision::{gates, no_return, order, recovery};
use crate::state_machine::gates::check_min_available;
use crate::state_machine::permits;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;

/// Returns an error if the leader must not append `permit` now.
///
/// A rolling update also checks the remaining voters. Any other work, such as a rollback, skips
/// `min_available` if the node is unhealthy.
pub fn check_permit(
    state: &State,
    view: &ClusterView,
    name: &NodeName,
    permit: &Permit,
) -> Result<(), Refusal> {
    if !view.is_leader || state.head.term.number != view.term || !state.head.term.opened {
        return Err(Refusal::NotTheLeader);
    }
    let node = state.node(name)?;
    permits::check_permit(state, node, permit)?;
    let Some(intent) = &node.intent else {
        return Err(Refusal::StaleGeneration {
            node: name.clone(),
            newest: node.generation.to_string(),
        });
    };
    let plan = state.plan(intent.plan)?;
    let to_refusal = |blocked| Refusal::GateShut { blocked };
    gates::quorum_acknowledged(view).map_err(to_refusal)?;
    no_return::check_rollback(view, node).map_err(to_refusal)?;
    let other_databases = || gates::other_databases(state, view, plan, node).map_err(to_refusal);
    match intent.goal {
        Goal::Update { .. } if recovery::repairs(state, view, plan, node) => {}
        Goal::Update { .. } if !intent.hard_fork => {
            gates::members(state, view, node).map_err(to_refusal)?;
        }
        _ if order::is_unhealthy(view, node) => return other_databases(),
        _ => {}
    }
    check_min_available(state, &gates::fresh_health(view), plan, node).map_err(to_refusal)?;
    other_databases()
}

/// Delays a database's stop until the other members have applied the cache invalidations up to log
/// index `required_index`.
///
/// The node's clients move to those hosts, and must not read values there that they have just
/// changed. The barrier ignores unreachable members, waits at most `CACHE_BARRIER_MAX`, and does
/// not apply to rollbacks.
pub fn cache_barrier(
    state: &State,
    view: &ClusterView,
    name: &NodeName,
    required_index: u64,
) -> Result<(), Refusal> {
    let plan = state
        .active_plan_of(name)
        .filter(|plan| plan.is_advancing() && !plan.is_rollback_plan());
    let has_timed_out = |node: &Progress| {
        // The timeout counts from the start of `Swapping`, the step in which the host requests its
        // restart permit.
        let step = Some(Step::Swapping);
        node.status == Status::Updating { step }
            && state.run_ms().saturating_sub(node.since_run_ms) > CACHE_BARRIER_MAX.0
    };
    // The barrier is open if no update covers the node, or if the wait has timed out.
    if plan
        .and_then(|plan| plan.nodes.get(name))
        .is_none_or(has_timed_out)
    {
        return Ok(());
    }
    let is_lagging = |host: &Host| {
        host.fresh_sample().is_some()
            && host.applied.is_some_and(|applied| applied < required_index)
    };
    match view
        .hosts
        .iter()
        .find(|(other, host)| *other != name && is_lagging(host))
    {
        None => Ok(()),
        Some((other, _)) => {
            let detail = format!("{other} has not applied the latest cache invalidation");
            let blocked = BlockedGate::new(Gate::Cache, detail);
            Err(Refusal::GateShut { blocked })
        }
    }
}
