//! Keeps the hosts of one database cluster in one aegis-updates cluster. Separate clusters could
//! restart all nodes at once.

use std::collections::BTreeSet;
use std::net::ToSocketAddrs as _;

use aegis_updates_api::client::Client;
use aegis_updates_cli::Exit;
use aegis_updates_model::base::address::host_of;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_server::adopt::{OtherHost, describe_split, find_daemons, installed_configs};

use crate::daemon::command::fail;
use crate::daemon::command::local_daemon::report;

/// Fails if a daemon listens on one of the hosts.
pub(crate) async fn refuse_second_cluster(hosts: &[OtherHost]) -> Result<(), Exit> {
    let Some(name) = find_daemons(hosts).await.pop_first() else {
        return Ok(());
    };
    let message = format!(
        "the peer host {name} already runs a daemon, and a second cluster could restart all nodes at once. Nothing \
         was changed. To get a join token, run `aegis-updates cluster join-token` there. Then run this here:\n  \
         aegis-updates adopt --set-up --join"
    );
    Err(fail(Exit::Refused, message))
}

/// Fails if this host's cluster still waits for a second host, and one of `hosts` has started its own.
///
/// Hosts that are set up at once all pass `refuse_second_cluster`. Of any two, the one whose daemon
/// starts later finds the other here.
pub(crate) async fn refuse_split(hosts: &[OtherHost], client: &Client) -> Result<(), Exit> {
    if !Members::read(client).await?.awaits_second_host() {
        return Ok(());
    }
    let Some(split) = describe_split(&find_daemons(hosts).await) else {
        return Ok(());
    };
    // A host may have joined during the probe. It is a member before its daemon starts.
    match Members::read(client).await?.awaits_second_host() {
        true => Err(fail(Exit::Refused, split)),
        false => Ok(()),
    }
}

struct Member {
    node: NodeName,
    host: String,
    is_local: bool,
    is_armed: bool,
}

/// The cluster's members, with the oldest first.
pub(crate) struct Members(Vec<Member>);

impl Members {
    pub(crate) async fn read(client: &Client) -> Result<Self, Exit> {
        let mut members = client.members().await.map_err(report)?.members;
        let nodes = client.nodes().await.map_err(report)?.nodes;
        let installed = installed_configs();
        members.sort_by_key(|it| it.member);
        let members = members.into_iter().map(|member| Member {
            host: host_of(&member.peer),
            is_local: installed.iter().any(|(_, it)| it.node.name == member.node),
            is_armed: nodes.iter().any(|it| it.node == member.node && !it.watched),
            node: member.node,
        });
        Ok(Self(members.collect()))
    }

    pub(crate) fn spans_hosts(&self) -> bool {
        self.0.iter().any(|it| !it.is_local)
    }

    fn awaits_second_host(&self) -> bool {
        !self.spans_hosts() && !self.0.iter().any(|it| it.is_armed)
    }

    /// Returns the nodes that this run arms, given this host's `own` nodes. Those of the oldest host
    /// come first, so that an interrupted run cannot hide that they are still waiting.
    pub(crate) fn to_arm<'a>(
        &'a self,
        own: &[&NodeName],
        has_other_hosts: bool,
        joins: bool,
    ) -> Vec<&'a NodeName> {
        // The probe for another cluster can miss one, so the first host waits for a second.
        if has_other_hosts && self.awaits_second_host() {
            return Vec::new();
        }
        let first_host = self.0.first().map(|it| &it.host);
        let (first, later): (Vec<_>, Vec<_>) =
            self.0.iter().partition(|it| Some(&it.host) == first_host);
        // Once a later host is armed, an observe-only node is the operator's choice.
        let is_first_waiting = joins && !later.iter().any(|it| it.is_armed);
        let waiting = first.iter().filter(|it| is_first_waiting && !it.is_local);
        let local = self.0.iter().filter(|it| own.contains(&&it.node));
        let unarmed = waiting.copied().chain(local).filter(|it| !it.is_armed);
        unarmed.map(|it| &it.node).collect()
    }

    /// Returns those of `hosts` that have no member. Blocking.
    pub(crate) fn missing<'a>(&self, hosts: &'a [OtherHost]) -> Vec<&'a OtherHost> {
        let remote = self.0.iter().filter(|it| !it.is_local);
        let joined = BTreeSet::from_iter(remote.map(|it| it.host.as_str()));
        // A host's daemon and its database can use different addresses.
        if joined.len() >= hosts.len() {
            return Vec::new();
        }
        let resolved = joined
            .iter()
            .filter_map(|it| (it.trim_matches(['[', ']']), 0).to_socket_addrs().ok());
        let addresses = Vec::from_iter(resolved.flatten().map(|it| it.ip()));
        let has_joined = |host: &OtherHost| host.addresses.iter().any(|it| addresses.contains(it));
        hosts.iter().filter(|it| !has_joined(it)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node is named after its host. A capital letter means that it is armed.
    fn armed_by(local: &str, nodes: &str, has_other_hosts: bool) -> String {
        let member = |name: &str| Member {
            node: name.to_lowercase().parse().unwrap(),
            host: name[..1].to_lowercase(),
            is_local: name.to_lowercase().starts_with(local),
            is_armed: name.starts_with(char::is_uppercase),
        };
        let members = Members(nodes.split(' ').map(member).collect());
        let own = Vec::from_iter(members.0.iter().filter(|it| it.is_local).map(|it| &it.node));
        let armed = members.to_arm(&own, has_other_hosts, local != "a");
        Vec::from_iter(armed.iter().map(ToString::to_string)).join(" ")
    }

    #[test]
    fn first_host_is_armed_once_a_second_has_joined() {
        assert_eq!(armed_by("a", "a1 a2", false), "a1 a2");
        assert_eq!(armed_by("a", "a1 a2", true), "");
        assert_eq!(armed_by("a", "A1 a2", true), "a2");
        assert_eq!(armed_by("b", "a1 a2 b1", true), "a1 a2 b1");
        assert_eq!(armed_by("b", "A1 a2 b1", true), "a2 b1");
        assert_eq!(armed_by("c", "a1 B1 c1", true), "c1");
    }
}
