//! Keeps a plan from stopping a member that the database needs for its own quorum.
//!
//! The database's list of members decides, because it can include members without a daemon, hosts
//! that were removed from the cluster of daemons, and members that do not vote.

use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::group::GroupMember;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Sample};
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;

use crate::state_machine::state::State;

/// Checks that a majority of the database's voters stays up without `candidate`.
///
/// If the candidate is caught up, the others count only if they are too. Otherwise it is enough that
/// they respond, because the group may have no leader until the candidate is repaired.
pub(crate) fn check(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    candidate: &Node,
) -> Result<(), BlockedGate> {
    let sample = view.fresh_sample(&candidate.name);
    if plan.strategy.hard_fork || sample.is_some_and(|it| it.group().is_none()) {
        return Ok(());
    }
    let is_caught_up = sample.is_none_or(Sample::is_caught_up);
    // Consent to downtime does not cover an outage that waiting for another node would avoid.
    let can_wait = is_caught_up
        && state
            .other_slot_holders(&candidate.name)
            .any(Node::is_being_disrupted);
    if plan.strategy.allow_downtime && !can_wait {
        return Ok(());
    }
    let stays_up = |node: &Node| {
        let is_up = |it: &Sample| it.responds() && (it.is_caught_up() || !is_caught_up);
        node.name != candidate.name
            && !node.is_being_disrupted()
            && view.fresh_sample(&node.name).is_some_and(is_up)
    };
    let member_stays_up =
        |member: &GroupMember| node_of(state, view, member).map_or(member.is_caught_up, stays_up);

    // Every list must pass, because any of them may be out of date.
    let lists = view
        .groups()
        .filter_map(|(_, group)| group.members.as_ref());
    let (mut is_known, mut error) = (false, None);
    for list in lists {
        let Ok(members) = list.as_ref().map_err(|why| error = Some(why)) else {
            continue;
        };
        is_known = true;
        let is_candidate = |it: &GroupMember| {
            node_of(state, view, it).is_some_and(|node| node.name == candidate.name)
        };
        if members.iter().any(|it| !it.is_voter && is_candidate(it)) {
            continue;
        }
        let voters = members.iter().filter(|it| it.is_voter);
        let voters: Vec<_> = voters
            .map(|it| (it.name.as_str(), member_stays_up(it)))
            .collect();
        // One or two voters can never spare a member. The preview warns about that instead.
        check_remaining(
            &voters,
            majority(voters.len()).min(voters.len().saturating_sub(1)),
        )?;
    }
    match error {
        _ if is_known => Ok(()),
        Some(why) => Err(BlockedGate::new(
            Gate::SafeToStop,
            format!("the database's members are unknown: {why}"),
        )),
        // Without a list, the nodes are taken to be the members. `min_available` already covers a
        // healthy candidate.
        None if sample.is_some_and(|it| !it.healthy) => {
            let nodes: Vec<_> = state
                .nodes
                .values()
                .map(|it| (it.name.as_str(), stays_up(it)))
                .collect();
            check_remaining(
                &nodes,
                majority(nodes.len()).min(plan.strategy.min_available_of(nodes.len())),
            )
        }
        None => Ok(()),
    }
}

/// Takes each voter's name, and whether it stays up.
fn check_remaining(voters: &[(&str, bool)], needed: usize) -> Result<(), BlockedGate> {
    let absent: Vec<&str> = voters
        .iter()
        .filter(|(_, stays_up)| !stays_up)
        .map(|(name, _)| *name)
        .collect();
    if voters.len() - absent.len() >= needed {
        return Ok(());
    }
    let detail = format!(
        "the database needs {needed} of its {} voting members, and would lose its quorum without {}",
        voters.len(),
        format_names(&absent)
    );
    Err(BlockedGate::new(Gate::SafeToStop, detail))
}

/// Returns the node whose database is this member. A host remembers the ID while it is down.
pub(crate) fn node_of<'a>(
    state: &'a State,
    view: &ClusterView,
    member: &GroupMember,
) -> Option<&'a Node> {
    state.nodes.values().find(|node| {
        let replication = view
            .fresh_sample(&node.name)
            .and_then(|it| it.replication.as_ref());
        replication.is_some_and(|it| it.group.member_id.as_ref() == Some(&member.id))
    })
}
