//! Problems of the database's replication group as a whole, which no single health check shows.

use std::collections::BTreeMap;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Host, Sample};
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;

use super::handover;

/// Blocks an update while the group has such a problem. Restarts, rollbacks and the update of a
/// database that is down proceed, because they may be the remedy.
pub(crate) fn check(view: &ClusterView, plan: &Plan, candidate: &Node) -> Result<(), BlockedGate> {
    handover::check_hard_fork(view, plan)?;
    if !plan.is_update()
        || view
            .fresh_sample(&candidate.name)
            .and_then(Sample::group)
            .is_none()
    {
        return Ok(());
    }
    let problem = different_clusters(view).or_else(|| several_leaders(view, Millis(0)));
    let problem =
        problem.or_else(|| alarm(view).filter(|_| !plan.strategy.is_repair(view.hosts.len())));
    problem.map_or(Ok(()), |detail| {
        Err(BlockedGate::new(Gate::SafeToStop, detail))
    })
}

pub(crate) fn different_clusters(view: &ClusterView) -> Option<String> {
    let mut clusters: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
    for (name, group) in view.groups() {
        if let Some(id) = &group.cluster_id {
            clusters.entry(id).or_default().push(name.as_str());
        }
    }
    (clusters.len() > 1).then(|| {
        let parts = clusters
            .iter()
            .map(|(id, names)| format!("{id} on {}", format_names(names)));
        format!(
            "the databases belong to different clusters: {}",
            parts.collect::<Vec<_>>().join("; ")
        )
    })
}

pub(crate) fn several_leaders(view: &ClusterView, at_least: Millis) -> Option<String> {
    let leaders = view.groups().filter(|(name, group)| {
        view.hosts.get(*name).is_some_and(Host::leads_database) && group.leader_for_ms >= at_least.0
    });
    let leaders: Vec<&str> = leaders.map(|(name, _)| name.as_str()).collect();
    (leaders.len() > 1).then(|| {
        format!(
            "the database has more than one leader: {}",
            format_names(&leaders)
        )
    })
}

pub(crate) fn alarm(view: &ClusterView) -> Option<String> {
    let alarm = view.groups().find_map(|(_, group)| group.alarm.as_ref())?;
    Some(format!(
        "the database has raised an alarm: {alarm}; remove its cause, and clear it with the database's own tools"
    ))
}
