//! The safety checks that the leader runs before it grants the update or rollback
//! of a node.
//!
//! `state_machine::gates` has the checks that every member repeats. This module adds those that
//! need the leader's current view. Only recent health samples count. An old sample is unknown and
//! therefore unsafe, and the health stored in the cluster state never passes a check.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::QUORUM_ACK_AGE_MAX;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::data::carry::AWAITS_UNSEALING;
use aegis_updates_model::fleet::intent::Evidence;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;

use crate::decision::{
    clock, group_problems, group_quorum, order, quorum, recovery, replication, window,
};
use crate::state_machine::gates;
use crate::state_machine::gates::ObservedHealth;
use crate::state_machine::state::State;

/// Returns every check that currently blocks the update of `node`.
pub fn for_update(state: &State, view: &ClusterView, plan: &Plan, node: &Node) -> Vec<BlockedGate> {
    let mut blocked = Vec::new();
    blocked.extend(quorum_acknowledged(view).err());
    // A hard fork is an update that stops all nodes together, so no majority could be kept up.
    if !plan.strategy.hard_fork && !recovery::repairs(state, view, plan, node) {
        blocked.extend(members(state, view, node).err());
    }
    blocked.extend(gates::for_update(state, &fresh_health(view), plan, node));
    // Waiting for the window to open does not help if it is too short.
    if let Some(closed) = blocked.iter_mut().find(|it| it.gate == Gate::Window)
        && let Err(too_short) = window::check_length(view, plan)
    {
        *closed = too_short;
    }
    if let Err(closed) = clock::check_window(state, view, plan) {
        // The replicated check would forecast the window's opening by the wrong clock.
        blocked.retain(|other| other.gate != Gate::Window);
        blocked.push(closed);
    }
    if blocked.iter().all(|other| other.gate != Gate::Window) {
        blocked.extend(window::check_forecast(state, view, plan, node).err());
    }
    blocked.extend(membership(state, view, plan, node).err());
    blocked.extend(upgrade_finished(view).err());
    blocked.extend(quorum::check_database_quorum(state, view, plan).err());
    blocked.extend(safe_to_stop(view, node).err());
    blocked.extend(replication::check_candidate(view, node).err());
    blocked.extend(group_problems::check(view, plan, node).err());
    blocked.extend(others_in_rotation(state, view, plan, node).err());
    blocked.extend(others_unsealed(state, view, plan, node).err());
    // The checks above already name a member that is down.
    if blocked.is_empty() {
        blocked.extend(other_databases(state, view, plan, node).err());
    }
    blocked
}

/// Returns every check that currently blocks the rollback of `node`. A database that does not
/// respond needs only a Raft quorum and a stable membership.
pub(crate) fn for_rollback(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> Vec<BlockedGate> {
    let mut blocked = Vec::new();
    blocked.extend(quorum_acknowledged(view).err());
    blocked.extend(membership(state, view, plan, node).err());
    let is_unhealthy = order::is_unhealthy(view, node);
    blocked.extend(gates::for_rollback(
        state,
        &fresh_health(view),
        plan,
        node,
        is_unhealthy,
    ));
    if !is_unhealthy {
        blocked.extend(others_in_rotation(state, view, plan, node).err());
    }
    if blocked.is_empty() {
        blocked.extend(other_databases(state, view, plan, node).err());
    }
    blocked
}

/// Checks that the other databases can do without this one. It runs before every grant and permit.
pub(crate) fn other_databases(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> Result<(), BlockedGate> {
    recovery::check_one_at_a_time(state, view, plan, node)?;
    replication::check_others(state, view, plan, node)?;
    group_quorum::check(state, view, plan, node)
}

/// Returns the health of every node that has a recent sample.
pub(crate) fn fresh_health(view: &ClusterView) -> ObservedHealth<'_> {
    let hosts = view.hosts.iter();
    ObservedHealth::new(hosts.filter_map(|(name, host)| Some((name, host.fresh_health()?))))
}

/// Returns the recent health samples in the form that a grant records.
pub(crate) fn evidence(view: &ClusterView) -> Vec<Evidence> {
    let samples = view.hosts.iter().filter_map(|(name, host)| {
        let sample = host.fresh_sample()?;
        Some(Evidence {
            node: name.clone(),
            healthy: sample.healthy,
            age_ms: host.age()?.0,
        })
    });
    samples.collect()
}

/// Checks that a majority of the voters acknowledged this leader recently.
pub(crate) fn quorum_acknowledged(view: &ClusterView) -> Result<(), BlockedGate> {
    match view.quorum_ack_age {
        Some(age) if age <= QUORUM_ACK_AGE_MAX => Ok(()),
        Some(age) => Err(BlockedGate::new(
            Gate::Quorum,
            format!("a majority of the voters last responded {age} ago"),
        )),
        None => Err(BlockedGate::new(
            Gate::Quorum,
            "a majority of the voters has not responded to this leader yet",
        )),
    }
}

/// Checks that the caught-up voters would still form a majority if `candidate` and every node that
/// is already being disrupted (holds a slot) never came back. Clusters with fewer than three voters
/// are exempt.
pub(crate) fn members(
    state: &State,
    view: &ClusterView,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    let configured = &state.head.membership.voters;
    if configured.len() < 3 {
        return Ok(());
    }
    let stays_up = |member: &&MemberId| {
        let node = state.node_of_member(**member);
        !node.is_some_and(|node| node.name == candidate.name || node.slot.is_some())
    };
    let is_caught_up =
        |member: &MemberId| view.voters.get(member).is_some_and(|voter| voter.caught_up);
    let (ready, behind): (Vec<&MemberId>, Vec<&MemberId>) = configured
        .iter()
        .filter(stays_up)
        .partition(|member| is_caught_up(member));
    let needed = majority(configured.len());
    if ready.len() >= needed {
        return Ok(());
    }
    let behind: Vec<String> = behind
        .into_iter()
        .map(|member| member_name(state, *member))
        .collect();
    let lagging_note = if behind.is_empty() {
        String::new()
    } else {
        format!("; lagging or unreachable: {}", behind.join(", "))
    };
    let detail = format!(
        "only {} of {} voters would remain without {} (quorum is {needed}){lagging_note}",
        ready.len(),
        configured.len(),
        candidate.name,
    );
    Err(BlockedGate::new(Gate::Members, detail))
}

/// Checks that no membership change is in progress. It also consults Raft, which knows of changes
/// that this member has not applied yet.
fn membership(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> Result<(), BlockedGate> {
    gates::membership(state, plan, node)?;
    if view.membership_changing {
        let detail = "a membership change is in progress";
        return Err(BlockedGate::new(Gate::Membership, detail));
    }
    Ok(())
}

/// Waits for the last host's upgrade. A daemon of another version cannot report the addresses from
/// which its database replicates, so a restart could miss those writes. Rollbacks do not wait.
fn upgrade_finished(view: &ClusterView) -> Result<(), BlockedGate> {
    if view.is_split {
        let detail = "aegis-updates is not upgraded on every host yet";
        return Err(BlockedGate::new(Gate::Membership, detail));
    }
    Ok(())
}

/// Waits for a node that has recovered after a failed plan to return to rotation. It may have no slot
/// any more, and would count as available. A node that reports a problem will not return unaided.
fn others_in_rotation(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> Result<(), BlockedGate> {
    let is_returning = |other: &&Node| {
        other.database.drained
            && !replication::is_excluded(plan, other)
            && view
                .fresh_sample(&other.name)
                .is_some_and(|it| it.healthy && !it.ready && it.remarks.problem.is_none())
    };
    match state
        .other_nodes_without_slot(&node.name)
        .find(is_returning)
    {
        Some(other) if !plan.strategy.allow_downtime && !node.database.drained => {
            let detail = format!("{} is still returning to service", other.name);
            Err(BlockedGate::new(Gate::Outsiders, detail))
        }
        _ => Ok(()),
    }
}

/// Waits for an operator to unseal a restarted node's vault, so that a plan does not seal every
/// vault in the cluster (R10). A rollback or a repair does not wait, and a hard fork cannot.
fn others_unsealed(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> Result<(), BlockedGate> {
    if plan.is_rollback_plan() || plan.strategy.hard_fork || order::is_unhealthy(view, node) {
        return Ok(());
    }
    let is_sealed = |node: &Node| {
        let sample = view.fresh_sample(&node.name);
        sample.is_some_and(|it| it.remarks.awaits_unsealing)
    };
    let mut nodes = state.nodes.values();
    match nodes.find(|it| is_sealed(it) && !replication::is_excluded(plan, it)) {
        // Restarting a sealed node seals nothing more, and may give it a passphrase.
        Some(other) if !is_sealed(node) => {
            let detail = format!("on {}, {AWAITS_UNSEALING}", other.name);
            Err(BlockedGate::new(Gate::Outsiders, detail))
        }
        _ => Ok(()),
    }
}

/// Checks that the node's host recently reported that its database can be stopped.
fn safe_to_stop(view: &ClusterView, node: &Node) -> Result<(), BlockedGate> {
    match view.fresh_sample(&node.name) {
        None => Err(BlockedGate::new(
            Gate::SafeToStop,
            format!("the host of {} has not reported recently", node.name),
        )),
        // A database that is down cannot consent, and the update may be what repairs it.
        Some(sample) if !sample.responds() => Ok(()),
        Some(sample) => sample
            .safe_to_stop
            .clone()
            .map_err(|why| BlockedGate::new(Gate::SafeToStop, why)),
    }
}

/// Returns the name of a member's node, or `member N` if it has none.
fn member_name(state: &State, member: MemberId) -> String {
    let node = state.node_of_member(member);
    node.map_or_else(|| format!("member {member}"), |node| node.name.to_string())
}
