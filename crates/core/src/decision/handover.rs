//! The cluster's side of a database handover (`fleet::handover`): which nodes may lead, and the
//! warnings that an operator sees before and after a plan.

use super::wait::{Wait, WaitKind};
use crate::base::address::host_and_port;
use crate::base::ids::NodeName;
use crate::fleet::handover::{Handover, HandoverFacts, Standing};
use crate::fleet::node::Node;
use crate::fleet::view::{ClusterView, Host};
use crate::plans::gates::{BlockedGate, Gate};
use crate::plans::plan::Plan;
use crate::plans::progress::Status;
use crate::state_machine::state::State;

/// The code of the wait for a hand-back that is in progress.
pub const HAND_BACK_CODE: &str = "database_hand_back";
/// Identifies the `announcement` among the warnings of a preview.
pub const ANNOUNCEMENT_MARKER: &str = " is the database's primary: ";

/// Extracts what the host of `node` needs for its transfers.
pub fn facts(state: &State, node: &Node) -> HandoverFacts {
    let intent = node.intent.as_ref();
    let plan = intent.and_then(|intent| state.plans.get(&intent.plan));
    let is_unavailable = |it: &Node| it.is_being_disrupted() || it.marked_down.is_some();
    let others = state.nodes.values().filter(|it| it.name != node.name);
    HandoverFacts {
        address: host_and_port(&node.address).to_owned(),
        active_plans: state.active_plan_ids(),
        plan: plan.map(|plan| plan.id),
        is_only_node: plan.is_some_and(|plan| plan.nodes.len() == 1),
        unavailable: others
            .filter(|it| is_unavailable(it))
            .map(|it| it.name.to_string())
            .collect(),
        obstacle: if node.observe_only {
            Some("the node is observe-only")
        } else if is_unavailable(node) {
            Some("the node is drained or marked down")
        } else {
            is_unverified(state, node).then_some("the node did not pass its last update")
        },
    }
}

/// Whether the last plan that disrupted the node left it without a successful verification.
fn is_unverified(state: &State, node: &Node) -> bool {
    let plans = state.plans.values();
    let last = plans
        .filter_map(|plan| plan.nodes.get(&node.name))
        .filter(|progress| progress.permitted)
        .max_by_key(|progress| progress.since_run_ms);
    last.is_some_and(|progress| {
        !matches!(
            progress.status,
            Status::Staged | Status::Updated | Status::RolledBack
        )
    })
}

/// Returns the warning for a plan that disrupts `name`, if that node would have to hand over.
pub fn announcement(
    state: &State,
    view: &ClusterView,
    name: &NodeName,
    is_hard_fork: bool,
) -> Option<String> {
    // The plan starts after a pending hand-back.
    let returning = returning_leader(state, view);
    let will_lead = |host: &&Host| returning.map_or_else(|| host.leads_database(), |it| it == name);
    let host = view.hosts.get(name).filter(will_lead)?;
    let handover = host.fresh_sample()?.group()?.handover.as_ref()?;
    let consequence = if handover.is_alone {
        "this cluster has no other node to hand over to, so if it restarts, any replicas also lose whatever it has not saved; join their hosts first"
    } else if is_hard_fork {
        "a hard fork restarts it without a handover, so its replicas also lose whatever it has not saved"
    } else if returning.is_some() || (handover.hands_back && handover.standing == Standing::Leader)
    {
        "writes move to a replica when it is drained, and move back just after the plan ends; clients that know only its address cannot write meanwhile"
    } else {
        "writes move to a replica when it is drained, and this plan does not move them back; clients that know only its address can then no longer write"
    };
    Some(format!("{name}{ANNOUNCEMENT_MARKER}{consequence}"))
}

/// Blocks a hard fork, which would stop the leader together with every possible successor. The
/// rollback of an earlier one proceeds, because it has no other form.
pub(super) fn check_hard_fork(view: &ClusterView, plan: &Plan) -> Result<(), BlockedGate> {
    if plan.strategy.hard_fork
        && !plan.is_rollback_plan()
        && reports(view).any(|(_, it)| !it.is_alone)
    {
        let detail = "a hard fork would restart the database's primary without a handover, and its \
                      replicas would lose whatever it has not saved; use a plan without --hard-fork";
        return Err(BlockedGate::new(Gate::SafeToStop, detail.to_owned()));
    }
    Ok(())
}

/// Returns the hand-back that a plan must wait for, so that it does not stop either of the two nodes.
/// The host limits that wait. The repair of an unhealthy node is not delayed.
pub(super) fn pending_hand_back(state: &State, view: &ClusterView) -> Option<Wait> {
    let name = returning_leader(state, view)?;
    let detail = format!("{name} is becoming the database's primary again");
    Some(Wait::transient(HAND_BACK_CODE, name, detail))
}

fn returning_leader<'a>(state: &State, view: &'a ClusterView) -> Option<&'a NodeName> {
    let (name, _) = reports(view).find(|(name, handover)| {
        handover.stuck.is_none()
            && handover.standing.is_hand_back_due(&state.active_plan_ids())
            && view.hosts.get(*name).and_then(Host::fresh_health) == Some(true)
    })?;
    Some(name)
}

/// Returns the unfinished and failed transfers. An active plan reports a pending hand-back itself.
pub(super) fn waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let failures = reports(view).filter_map(|(name, handover)| failure(view, name, handover));
    let pending = pending_hand_back(state, view).filter(|_| state.active_plan().is_none());
    failures.chain(pending).collect()
}

/// Reports a group in which every database is healthy, but none leads or replicates. A member that
/// is caught up implies a leader, which may have no daemon or be newer than the samples.
pub(super) fn missing_leader(state: &State, view: &ClusterView) -> Option<Wait> {
    let is_orphaned = |name: &NodeName| {
        let sample = view.fresh_sample(name).filter(|it| it.healthy);
        let replication = sample.and_then(|it| it.replication.as_ref());
        replication.is_some_and(|it| !it.is_leader && it.caught_up.is_err())
    };
    let detail = "the database has no primary: no node reports that it leads or is caught up. Do not restart \
                  any database. Unless a member without a daemon leads, use the database's own tools to promote \
                  the member with the highest replication offset, make the others follow it, and save every role";
    (reports(view).any(|(_, it)| !it.is_alone) && state.nodes.keys().all(is_orphaned)).then(|| {
        Wait::new(
            WaitKind::NeedsPerson,
            "database_no_leader",
            None,
            detail.to_owned(),
        )
    })
}

fn failure(view: &ClusterView, name: &NodeName, handover: &Handover) -> Option<Wait> {
    if let Some(why) = &handover.stuck {
        let detail = format!(
            "a handover that {name} started has not finished, so the database may refuse writes: {why}"
        );
        return Some(Wait::needs_operator("database_handover", name, detail));
    }
    let Standing::Displaced { why } = &handover.standing else {
        return None;
    };
    let leader = view.hosts.iter().find(|(_, host)| host.leads_database());
    if leader.is_some_and(|(it, _)| it == name) {
        return None;
    }
    let leader = leader.map_or("no known node", |(name, _)| name.as_str());
    let detail = format!(
        "{name} did not become the database's primary again, and writes go to {leader}: {why}"
    );
    Some(
        Wait::needs_operator("database_leader_moved", name, detail)
            .help(
                "to try again after removing the cause",
                format!("aegis-updates restart --nodes {name}"),
            )
            .help(
                format!("on {name}, to keep the current primary"),
                format!("rm '{}'", handover.file.replace('\'', r"'\''")),
            ),
    )
}

fn reports(view: &ClusterView) -> impl Iterator<Item = (&NodeName, &Handover)> {
    view.groups()
        .filter_map(|(name, group)| Some((name, group.handover.as_ref()?)))
}
