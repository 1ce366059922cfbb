//! Whether the leader appends a host's permit: its gates must hold at this moment, not when it was taken.

use crate::base::ids::NodeName;
use crate::base::limits::CACHE_BARRIER_MAX;
use crate::decision::{gates, order};
use crate::fleet::intent::{Goal, Permit};
use crate::fleet::view::{ClusterView, Host};
use crate::plans::gates::{BlockedGate, Gate};
use crate::plans::progress::{Progress, Status, Step};
use crate::state_machine::gates::databases;
use crate::state_machine::permits::may_permit;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;

pub fn may(
    state: &State,
    view: &ClusterView,
    name: &NodeName,
    permit: &Permit,
) -> Result<(), Refusal> {
    if !view.leads || state.head.term.number != view.term || !state.head.term.opened {
        return Err(Refusal::NotTheLeader);
    }
    let node = state.node(name)?;
    may_permit(state, node, permit)?;
    let Some(intent) = &node.intent else {
        return Err(Refusal::StaleGeneration {
            node: name.clone(),
            newest: node.generation.to_string(),
        });
    };
    let plan = state.plan(intent.plan)?;
    let shut = |blocked| Refusal::GateShut { blocked };
    gates::quorum_acknowledged(view).map_err(shut)?;
    match intent.goal {
        Goal::Update { .. } if !intent.hard_fork => {
            gates::members(state, view, node).map_err(shut)?;
        }
        _ if order::is_sick(view, node) => return Ok(()),
        _ => {}
    }
    databases(state, &gates::seen(view), plan, node).map_err(shut)
}

/// A database is not stopped before the other members have applied the invalidations up to entry `owed`: its clients go
/// to their hosts next, and must not find there what it has just changed. A silent member is not waited for, one that lags
/// only for a while, and the way back waits for nobody.
pub fn cache_barrier(
    state: &State,
    view: &ClusterView,
    name: &NodeName,
    owed: u64,
) -> Result<(), Refusal> {
    let plan = state
        .live_plan_of(name)
        .filter(|plan| plan.goes_forward() && !plan.leads_back());
    let has_waited = |node: &Progress| {
        let step = Some(Step::Swapping);
        node.status == Status::Updating { step }
            && state.run_ms().saturating_sub(node.since_run_ms) > CACHE_BARRIER_MAX.0
    };
    if plan
        .and_then(|plan| plan.nodes.get(name))
        .is_none_or(has_waited)
    {
        return Ok(());
    }
    let lags =
        |host: &Host| host.fresh().is_some() && host.applied.is_some_and(|applied| applied < owed);
    match view
        .hosts
        .iter()
        .find(|(other, host)| *other != name && lags(host))
    {
        None => Ok(()),
        Some((other, _)) => {
            let detail = format!("{other} has not applied the latest cache invalidation");
            let blocked = BlockedGate::new(Gate::Cache, detail);
            Err(Refusal::GateShut { blocked })
        }
    }
}
