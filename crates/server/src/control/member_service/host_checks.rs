//! The per-host checks of a plan preview, which shows what a rolling update would do. The leader
//! requests them from the hosts in parallel.
//!
//! Each host reports whether it can fetch and install the release. It also reports its data
//! cautions, which are warnings about the kinds of data loss that it cannot detect.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_host_os::is_local_address;
use aegis_updates_model::base::address::host_and_port;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::forecast::HostCaution;
use aegis_updates_model::plans::spec::{Kind, Release, Spec};
use aegis_updates_raft::network::PeerClient;
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::MemberService;
use crate::control::peers::client;
use crate::control::peers::wire::{self, HostCheck, HostCheckRequest};

/// Kept short, because an operator is waiting for the preview.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists each caution once, with the nodes that have it.
pub(super) fn group_cautions<'a>(
    nodes: impl IntoIterator<Item = (&'a str, Vec<String>)>,
) -> Vec<String> {
    let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (name, cautions) in nodes {
        for caution in cautions {
            groups.entry(caution).or_default().push(name);
        }
    }
    let line =
        |(caution, nodes): (String, Vec<&str>)| format!("on {}: {caution}", format_names(&nodes));
    groups.into_iter().map(line).collect()
}

/// Returns the lines for the hosts' cautions that concern a plan of this kind.
fn describe_cautions(hosts: Vec<(&str, Vec<HostCaution>)>, kind: Kind) -> Vec<String> {
    let mut shared_binaries = BTreeSet::new();
    let mut others = Vec::new();
    for (name, cautions) in hosts {
        for caution in cautions {
            match caution {
                HostCaution::SharedBinary(text) => {
                    shared_binaries.extend((kind == Kind::Update).then_some(text));
                }
                other => others.push((name, vec![other.into_text()])),
            }
        }
    }
    // Those name the databases themselves.
    let lines = shared_binaries.into_iter();
    lines.chain(group_cautions(others)).collect()
}

impl MemberService {
    /// Checks the release on the local host. Returns an empty result on timeout.
    pub(crate) async fn check_release(&self, request: HostCheckRequest) -> HostCheck {
        let origins = self.replica.origins();
        timeout(
            CHECK_TIMEOUT,
            self.local_host.check_release(request, origins),
        )
        .await
        .unwrap_or_default()
    }

    /// Returns the addresses from which this host connects to a member's database, and those of
    /// `aliases` that belong to this host.
    pub(crate) async fn sources_towards(
        &self,
        member: MemberId,
        aliases: Vec<IpAddr>,
    ) -> Vec<SocketAddr> {
        let state = self.replica.state();
        let Some(node) = state.node_of_member(member) else {
            return Vec::new();
        };
        let mut sources = self
            .local_host
            .sources_towards(host_and_port(&node.address).to_owned())
            .await;
        let own = aliases.into_iter().filter(|it| is_local_address(*it));
        sources.extend(own.map(|it| SocketAddr::new(it, 0)));
        sources
    }

    /// Returns `None` after a timeout.
    pub(crate) async fn data_cautions(&self) -> Option<Vec<HostCaution>> {
        let cautions = timeout(CHECK_TIMEOUT, self.local_host.data_cautions()).await;
        cautions.ok()
    }

    /// Collects the data cautions from the plan's hosts. Returns one line per caution, with the
    /// nodes that reported it, and the nodes whose hosts have not responded in time.
    pub(super) async fn collect_data_cautions(
        &self,
        state: &State,
        spec: &Spec,
    ) -> (Vec<String>, BTreeSet<NodeName>) {
        if spec.kind() == Kind::Drain {
            return Default::default();
        }
        let peers = self.replica.member().peer_client();
        let nodes = state.nodes.values();
        let nodes = nodes.filter(|node| {
            spec.nodes
                .as_ref()
                .is_none_or(|names| names.contains(&node.name))
        });
        let requests = nodes.map(async |node| {
            let cautions = if node.member == self.replica.me() {
                self.data_cautions().await
            } else {
                client::request(&peers, node.member, wire::DATA_CAUTIONS, &(), CHECK_TIMEOUT)
                    .await
                    .unwrap_or_default()
            };
            (&node.name, cautions)
        });
        let (mut hosts, mut missing) = (Vec::new(), BTreeSet::new());
        for (name, cautions) in join_all(requests).await {
            match cautions {
                Some(cautions) => hosts.push((name.as_str(), cautions)),
                None => missing.extend([name.clone()]),
            }
        }
        (describe_cautions(hosts, spec.kind()), missing)
    }

    /// Checks the release on every host. Hosts that do not respond are omitted.
    pub(super) async fn check_release_on_all_hosts(
        &self,
        state: &State,
        release: &Release,
    ) -> BTreeMap<NodeName, HostCheck> {
        let request = HostCheckRequest {
            url: release.url.clone(),
            sha256: release.sha256,
        };
        let mut tasks = JoinSet::new();
        let me = self.replica.me();
        let local_node = state.node_of_member(me).map(|node| node.name.clone());
        for node in state.nodes.values().filter(|node| node.member != me) {
            let peers = self.replica.member().peer_client();
            let (name, member) = (node.name.clone(), node.member);
            let request = request.clone();
            tasks.spawn(async move {
                let result = request_check(&peers, member, &request).await;
                (name, result)
            });
        }
        let mut checks = BTreeMap::new();
        if let Some(local_node) = local_node {
            checks.insert(local_node, self.check_release(request).await);
        }
        while let Some(result) = tasks.join_next().await {
            if let Ok((name, Some(check))) = result {
                checks.insert(name, check);
            }
        }
        checks
    }
}

async fn request_check(
    peers: &PeerClient,
    member: MemberId,
    request: &HostCheckRequest,
) -> Option<HostCheck> {
    client::request(peers, member, wire::HOST_CHECK, request, CHECK_TIMEOUT)
        .await
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_binary_is_listed_once_and_only_for_an_update() {
        let cautions = vec![
            HostCaution::DataChecks("slow".to_owned()),
            HostCaution::SharedBinary("shared".to_owned()),
        ];
        let hosts = vec![("a", cautions.clone()), ("b", cautions)];
        let lines = |kind| describe_cautions(hosts.clone(), kind);
        assert_eq!(lines(Kind::Update), ["shared", "on a, b: slow"]);
        assert_eq!(lines(Kind::Restart), ["on a, b: slow"]);
    }
}
