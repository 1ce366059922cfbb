//! The safety checks for a database that replicates, and whose adapter reports on that.
//!
//! A healthy member that lags does not protect the data. Stopping another member can then stall
//! writes, or leave the newest ones on a single host. A member without a recent report counts as
//! lagging.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Sample};
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;

use crate::state_machine::state::State;

/// Checks that the other members are healthy and caught up before `candidate` is disrupted.
///
/// Slot holders are exempt, because the plan's `max_unavailable` allows them to be down. So is a
/// member that is down and that an operator has excluded. `min_available` counts neither.
pub(crate) fn check_others(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    let applies = match view.fresh_sample(&candidate.name) {
        Some(_) => serving_replica(view, &candidate.name).is_some(),
        // The candidate may be serving, so the other members show whether the database replicates.
        None => view
            .hosts
            .keys()
            .any(|name| serving_replica(view, name).is_some()),
    };
    if plan.strategy.hard_fork || !applies {
        return Ok(());
    }
    for node in state.other_nodes_without_slot(&candidate.name) {
        let detail = match view.fresh_sample(&node.name) {
            Some(sample) if sample.healthy => {
                check_caught_up(&node.name, sample)?;
                continue;
            }
            _ if is_excluded(plan, node) => continue,
            Some(_) => format!("{} is unhealthy", node.name),
            None => format!("host {} has not reported recently", node.name),
        };
        return Err(BlockedGate::new(Gate::SafeToStop, detail));
    }
    Ok(())
}

/// Checks that the role and progress of `candidate` are known before it is updated. A rollback
/// omits this check, because it may be what repairs the member.
pub(crate) fn check_candidate(view: &ClusterView, candidate: &Node) -> Result<(), BlockedGate> {
    serving_replica(view, &candidate.name)
        .map_or(Ok(()), |sample| check_caught_up(&candidate.name, sample))
}

fn check_caught_up(name: &NodeName, sample: &Sample) -> Result<(), BlockedGate> {
    let detail = match sample.replication.as_ref().map(|it| &it.caught_up) {
        Some(Ok(())) => return Ok(()),
        Some(Err(why)) => format!("{name} is not known to be caught up: {why}"),
        None => format!("{name} does not report replication; set database.http.caught_up there"),
    };
    Err(BlockedGate::new(Gate::SafeToStop, detail))
}

/// Returns the node's sample if its database is healthy and reports on replication. `recovery` and
/// `group_quorum` cover an unhealthy one.
fn serving_replica<'a>(view: &'a ClusterView, name: &NodeName) -> Option<&'a Sample> {
    view.fresh_sample(name)
        .filter(|sample| sample.healthy && sample.replication.is_some())
}

/// Returns whether an operator has decided to proceed without this node.
pub(crate) fn is_excluded(plan: &Plan, node: &Node) -> bool {
    let status = plan.nodes.get(&node.name).map(|progress| &progress.status);
    node.marked_down.is_some()
        || matches!(status, Some(Status::Skipped { .. }))
        || plan.overridden.contains(&Gate::Outsiders)
}
