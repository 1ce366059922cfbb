//! Finds the databases that this node replicates to, and whose hosts have not joined the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use aegis_updates_host_os::is_local_address;
use aegis_updates_model::base::address::{host_and_port, port_of};
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::MemberService;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// A database's `host:port`, as this host resolves it.
struct Endpoint<'a> {
    text: &'a str,
    resolved: Vec<SocketAddr>,
    is_here: bool,
}

impl<'a> Endpoint<'a> {
    async fn resolve(text: &'a str) -> Self {
        let resolved = Vec::from_iter(lookup_host(text).await.into_iter().flatten());
        Self {
            text,
            is_here: resolved.iter().any(|it| is_local_address(it.ip())),
            resolved,
        }
    }

    fn is_same(&self, other: &Endpoint<'_>) -> bool {
        let has_same_port = port_of(self.text) == port_of(other.text);
        self.text == other.text
            || self.resolved.iter().any(|it| other.resolved.contains(it))
            || self.is_here && other.is_here && has_same_port
    }
}

impl MemberService {
    /// Returns `Forecast::outside_peers`, which is empty if the names do not resolve in time.
    pub(super) async fn find_outside_peers(&self) -> Vec<String> {
        let state = self.replica.state();
        let peers = self.local_status().sample.and_then(|it| it.remarks.peers);
        let peers = peers.unwrap_or_default();
        let own = state.node_of_member(self.replica.me());
        let Some(own) = own.filter(|_| !peers.is_empty()) else {
            return Vec::new();
        };
        let mut others = Vec::new();
        for node in state.nodes.values().filter(|it| it.name != own.name) {
            others.push(Endpoint::resolve(host_and_port(&node.address)));
        }
        let listed = Vec::from_iter(peers.iter().map(|it| Endpoint::resolve(it)));
        let own = Endpoint::resolve(host_and_port(&own.address));
        let all = async { tokio::join!(join_all(listed), own, join_all(others)) };
        match timeout(RESOLVE_TIMEOUT, all).await {
            Ok((listed, own, others)) => outside(&listed, &own, &others),
            Err(_) => Vec::new(),
        }
    }
}

/// Returns the peers that match no node. Such an entry may be a second address of a node that is not
/// listed otherwise, so there must be more of them than there are such nodes.
fn outside(peers: &[Endpoint<'_>], own: &Endpoint<'_>, others: &[Endpoint<'_>]) -> Vec<String> {
    let mut unknown = Vec::<&Endpoint<'_>>::new();
    for peer in peers {
        let is_known = peer.is_same(own)
            || others.iter().any(|it| peer.is_same(it))
            || unknown.iter().any(|it| peer.is_same(it));
        if !is_known {
            unknown.push(peer);
        }
    }
    let is_unlisted = |node: &&Endpoint<'_>| !peers.iter().any(|it| it.is_same(node));
    if unknown.len() <= others.iter().filter(is_unlisted).count() {
        return Vec::new();
    }
    unknown.iter().map(|it| it.text.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This host has 10.0.0.1 and loopback.
    fn endpoints(list: &str) -> Vec<Endpoint<'_>> {
        let endpoints = list.split_whitespace().map(|text| Endpoint {
            text,
            resolved: Vec::from_iter(text.parse::<SocketAddr>()),
            is_here: text.starts_with("127.") || text.starts_with("10.0.0.1:"),
        });
        endpoints.collect()
    }

    #[test]
    fn peer_is_outside_only_if_no_node_can_account_for_it() {
        for (peers, others, expected) in [
            ("10.0.0.2:1 10.0.0.3:1", "10.0.0.2:1 10.0.0.3:1", ""),
            ("10.0.0.2:1 10.0.0.3:1", "10.0.0.2:1", "10.0.0.3:1"),
            ("10.0.0.2:1 10.0.0.2:1", "", "10.0.0.2:1"),
            // The node itself, a neighbor through loopback, and a second address.
            ("127.0.0.1:1 127.0.0.1:2", "10.0.0.1:2", ""),
            ("10.9.9.2:1", "10.0.0.2:1", ""),
        ] {
            let own = endpoints("10.0.0.1:1");
            let found = outside(&endpoints(peers), &own[0], &endpoints(others));
            assert_eq!(found.join(" "), expected, "{peers}");
        }
    }
}
