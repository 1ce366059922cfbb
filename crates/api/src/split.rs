//! The advice for a split cluster, whose hosts run different cluster versions during an upgrade.
//!
//! To Raft and to the leader, a host of another version is unreachable. The advice for an
//! unreachable host is harmful here: `cluster recover` would create a second cluster beside the
//! majority, and `cluster remove` would remove a healthy host.

use aegis_updates_cluster::advice::upgrade::{newer_hosts, older_hosts};
use aegis_updates_cluster::advice::wait::{Help, Wait};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::quorum_math::majority;

use crate::member::OtherVersion;
use crate::nodes::Hosts;

/// Returns the waits that name the hosts of another version. Empty if there are none.
fn waits(hosts: &Hosts) -> Vec<Wait> {
    let describe = |version, wait: fn(&[&str]) -> Wait| {
        let hosts = hosts.iter();
        let hosts = hosts.filter(|(_, host)| host.other_version == Some(version));
        let names = Vec::from_iter(hosts.map(|(name, _)| name.as_str()));
        (!names.is_empty()).then(|| wait(&names))
    };
    let older = describe(OtherVersion::Older, older_hosts);
    let newer = describe(OtherVersion::Newer, newer_hosts);
    older.into_iter().chain(newer).collect()
}

/// Puts the split first in `others`, and removes what mistakes its hosts for lost ones.
pub fn explain(hosts: &Hosts, others: &mut Vec<Wait>) {
    let has_other_version = |name: &str| {
        let host = name.parse().ok().and_then(|name| hosts.get(&name));
        host.is_some_and(|host| host.other_version.is_some())
    };
    others.retain(|wait| {
        let is_unreachable = matches!(wait.code.as_str(), "daemon_silent" | "host_silent");
        !(is_unreachable && wait.subject.as_deref().is_some_and(has_other_version))
    });
    for wait in others.iter_mut() {
        wait.help
            .retain(|help| !abandoned_node(help).is_some_and(has_other_version));
    }
    others.splice(..0, waits(hosts));
}

/// Returns the node whose host the suggested command treats as lost or down.
fn abandoned_node(help: &Help) -> Option<&str> {
    match Vec::from_iter(help.command.split(' '))[..] {
        [_, "cluster", "remove", node, ..]
        | [_, "node", "mark-down" | "release-slot", node, ..] => Some(node),
        _ => None,
    }
}

/// Returns whether some voters have another version, and finishing the upgrade restores the quorum.
pub fn explains_missing_quorum(state: &State, hosts: &Hosts) -> bool {
    let voters = &state.head.membership.voters;
    let nodes = state.nodes.values();
    let nodes = nodes.filter(|node| voters.contains(&node.member));
    let hosts = Vec::from_iter(nodes.filter_map(|node| hosts.get(&node.name)));
    let responding = hosts.iter().filter(|host| host.responds()).count();
    hosts.iter().any(|host| host.other_version.is_some()) && responding >= majority(voters.len())
}
