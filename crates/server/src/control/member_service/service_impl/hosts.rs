//! Implements `HostService`, which reports the status of hosts and reaches their database logs and
//! data-directory copies, for `MemberService`. Host status comes from the leader, or from each host
//! if there is no leader.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use aegis_updates_api::member::{HostView, OtherVersion};
use aegis_updates_api::nodes::DatabaseLog;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_raft::network::VersionMismatch;
use anyhow::Context as _;
use futures_util::future::{BoxFuture, join_all};

use crate::control::member_service::MemberService;
use crate::control::peers::client;
use crate::control::peers::wire::{self, HostsResponse, LeaderResponse};
use crate::control::replica::millis;
use crate::control::service::{HostService, StatusService as _};

/// A host that takes longer to report its own status is shown as unreachable.
const HOST_STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Deleting a large copy takes longer than an ordinary request.
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);

impl MemberService {
    /// On the leader, returns its view of every host.
    pub fn handle_hosts(&self) -> HostsResponse {
        if !self.is_leader() {
            return LeaderResponse::NotLeader;
        }
        let consensus = self.replica.consensus();
        let state = self.replica.state();
        let mut hosts = self.replica.evidence().hosts(&state, &consensus);
        self.add_other_versions(&mut hosts);
        LeaderResponse::Known(hosts)
    }

    /// Marks the hosts whose daemons responded to this member with another cluster version.
    fn add_other_versions(&self, hosts: &mut BTreeMap<NodeName, HostView>) {
        for node in self.replica.state().nodes.values() {
            let mismatch = self.replica.member().version_mismatch(node.member.0);
            if let Some(host) = hosts.get_mut(&node.name) {
                host.other_version = mismatch.map(|mismatch| match mismatch {
                    VersionMismatch::Older => OtherVersion::Older,
                    VersionMismatch::Newer => OtherVersion::Newer,
                });
            }
        }
    }

    /// Returns the local host's status. Other members request it when there is no leader.
    pub(crate) fn local_status(&self) -> HostView {
        let last_sample = self.last_sample.locked();
        let newest = last_sample.as_ref();
        HostView {
            reachable: true,
            age_ms: newest.map(|(at, _)| millis(at.elapsed())),
            sample: newest.map(|(_, sample)| sample.clone()),
            ..HostView::default()
        }
    }

    pub(crate) async fn local_database_log(&self, lines: usize) -> anyhow::Result<DatabaseLog> {
        self.local_host.database_log(lines).await
    }

    pub(crate) async fn local_copies(&self) -> anyhow::Result<Vec<CopyInfo>> {
        self.local_host.copies().await
    }

    pub(crate) async fn delete_local_copy(&self, copy: CopyId) -> anyhow::Result<()> {
        self.local_host.delete_copy(copy).await
    }

    async fn collect_hosts(&self) -> BTreeMap<NodeName, HostView> {
        if self.consensus().leader.is_some() {
            let handle_locally = || -> BoxFuture<'_, _> { Box::pin(ready(self.handle_hosts())) };
            let within = self.replica.timeouts().read;
            if let Ok(hosts) = self
                .call_leader(wire::HOSTS, &(), handle_locally, within)
                .await
            {
                return hosts;
            }
        }
        self.ask_every_host().await
    }

    /// Asks each host for its own status, which works without a leader.
    async fn ask_every_host(&self) -> BTreeMap<NodeName, HostView> {
        let state = self.replica.state();
        let peers = self.replica.member().peer_client();
        let me = self.replica.me();
        let pending = state.nodes.values().map(|node| {
            let (name, member, peers) = (node.name.clone(), node.member, &peers);
            async move {
                if member == me {
                    return (name, self.local_status());
                }
                let response =
                    client::request(peers, member, wire::OWN_HOST, &(), HOST_STATUS_TIMEOUT);
                (name, response.await.unwrap_or_default())
            }
        });
        let mut hosts = join_all(pending).await.into_iter().collect();
        self.add_other_versions(&mut hosts);
        hosts
    }
}

impl HostService for MemberService {
    fn hosts(&self) -> BoxFuture<'_, BTreeMap<NodeName, HostView>> {
        Box::pin(self.collect_hosts())
    }

    fn database_log(
        &self,
        member: MemberId,
        lines: usize,
    ) -> BoxFuture<'_, anyhow::Result<DatabaseLog>> {
        Box::pin(async move {
            if member == self.replica.me() {
                return self.local_database_log(lines).await;
            }
            let peers = self.replica.member().peer_client();
            let within = self.replica.timeouts().read;
            let response = client::request(&peers, member, wire::LOG, &lines, within).await;
            wire::from_reply(response.context("the node's daemon is unreachable")?)
        })
    }

    fn copies(&self, member: MemberId) -> BoxFuture<'_, anyhow::Result<Vec<CopyInfo>>> {
        Box::pin(async move {
            if member == self.replica.me() {
                return self.local_copies().await;
            }
            let peers = self.replica.member().peer_client();
            let within = self.replica.timeouts().read;
            let response = client::request(&peers, member, wire::COPIES, &(), within).await;
            wire::from_reply(response.context("the request to the node's daemon failed")?)
        })
    }

    fn delete_copy(&self, member: MemberId, copy: CopyId) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            if member == self.replica.me() {
                return self.delete_local_copy(copy).await;
            }
            let peers = self.replica.member().peer_client();
            let response =
                client::request(&peers, member, wire::DELETE_COPY, &copy, DELETE_TIMEOUT).await;
            wire::from_reply(response.context("the request to the node's daemon failed")?)
        })
    }

    fn local_host_view(&self) -> HostView {
        self.local_status()
    }
}
