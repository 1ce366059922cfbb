//! Problems of the database's replication group as a whole, which no single health check shows.

use std::collections::BTreeMap;

use super::group_quorum::node_of;
use super::handover;
use super::wait::{Wait, WaitKind};
use crate::base::duration::Millis;
use crate::base::text::format_names;
use crate::fleet::node::Node;
use crate::fleet::view::{ClusterView, Host, Sample};
use crate::plans::gates::{BlockedGate, Gate};
use crate::plans::plan::Plan;
use crate::state_machine::state::State;

/// Two members can both report that they lead for a moment after an election.
const LEADER_OVERLAP_MAX: Millis = Millis::seconds(10);

/// Blocks an update while the group has such a problem. Restarts, rollbacks and the update of a
/// database that is down proceed, because they may be the remedy.
pub fn check(view: &ClusterView, plan: &Plan, candidate: &Node) -> Result<(), BlockedGate> {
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

/// Returns the problems to show an operator.
pub fn waits(state: &State, view: &ClusterView) -> impl Iterator<Item = Wait> {
    let problems = [
        ("database_clusters_differ", different_clusters(view)),
        (
            "database_leaders",
            several_leaders(view, LEADER_OVERLAP_MAX),
        ),
        ("database_alarm", alarm(view)),
        ("database_member_down", absent_members(state, view)),
    ];
    problems
        .into_iter()
        .filter_map(|(code, detail)| Some(Wait::new(WaitKind::NeedsPerson, code, None, detail?)))
        .chain(handover::waits(state, view))
}

fn different_clusters(view: &ClusterView) -> Option<String> {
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

fn several_leaders(view: &ClusterView, at_least: Millis) -> Option<String> {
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

fn alarm(view: &ClusterView) -> Option<String> {
    let alarm = view.groups().find_map(|(_, group)| group.alarm.as_ref())?;
    Some(format!(
        "the database has raised an alarm: {alarm}; remove its cause, and clear it with the database's own tools"
    ))
}

/// Reports voters that are down and have no daemon. They can be told from the nodes only while every
/// node reports its member ID.
fn absent_members(state: &State, view: &ClusterView) -> Option<String> {
    let members = view
        .groups()
        .find_map(|(_, group)| group.members.as_ref()?.as_ref().ok())?;
    let identified = view
        .groups()
        .filter(|(_, group)| group.member_id.is_some())
        .count();
    let absent = members
        .iter()
        .filter(|it| it.is_voter && !it.is_caught_up && node_of(state, view, it).is_none());
    let absent: Vec<&str> = absent.map(|it| it.name.as_str()).collect();
    (identified == state.nodes.len() && !absent.is_empty()).then(|| {
        format!(
            "the database has voting members that are not caught up and have no daemon: {}; start them, or \
             remove them with the database's own tools",
            format_names(&absent)
        )
    })
}
