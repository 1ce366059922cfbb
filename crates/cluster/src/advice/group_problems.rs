//! Reports problems of the database's replication group as a whole.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::view::ClusterView;

use super::handover;
use super::wait::{Wait, WaitKind};
use crate::decision::group_problems::{alarm, different_clusters, several_leaders};
use crate::decision::group_quorum::node_of;
use crate::state_machine::state::State;

/// Two members can both report that they lead for a moment after an election.
const LEADER_OVERLAP_MAX: Millis = Millis::seconds(10);

/// Returns the problems to show an operator.
pub(crate) fn waits(state: &State, view: &ClusterView) -> impl Iterator<Item = Wait> {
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

/// Warns that a group of two voters loses its quorum in any plan.
pub(crate) fn two_voter_warning(view: &ClusterView) -> Option<String> {
    let mut lists = view
        .groups()
        .filter_map(|(_, group)| group.members.as_ref()?.as_ref().ok());
    let has_two = lists.any(|members| members.iter().filter(|it| it.is_voter).count() == 2);
    has_two.then(|| {
        "the database has two voting members, so it has no quorum while either restarts".to_owned()
    })
}
