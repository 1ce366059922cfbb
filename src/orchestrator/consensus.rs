//! Reports the daemons' Raft group: its leader, members and quorum.

use std::time::Duration;

use aegis_updates_model::base::quorum_math::majority;

use super::{ClusterNode, Error, UpdateOrchestrator};

/// The Raft group, as one member reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The leader's node. `None` without a quorum, because a deposed leader may not know it yet.
    pub leader: Option<String>,
    /// The Raft term, which increases with each election.
    pub term: u64,
    /// The members, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The number of voters that form a quorum.
    pub quorum_size: usize,
    /// The node whose daemon responded.
    pub served_by: String,
    /// How out of date this may be, if it is only a member's local state. `None` if a quorum confirmed it.
    pub stale: Option<Duration>,
}

/// One daemon of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The name of its node.
    pub name: String,
    /// The address of its database.
    pub address: String,
    /// False for a learner.
    pub is_voter: bool,
    /// Whether the leader has heard from it recently. `None` without a quorum.
    pub is_reachable: Option<bool>,
}

impl ClusterStatus {
    /// Returns whether a member of the connection reached a quorum. If not, other members may still
    /// form one.
    pub const fn has_quorum(&self) -> bool {
        self.stale.is_none()
    }

    /// Returns every node, for a plan that updates the whole cluster.
    pub fn nodes(&self) -> Vec<ClusterNode> {
        let node = |it: &MemberStatus| ClusterNode {
            node_id: it.name.clone(),
            name: it.name.clone(),
            address: it.address.clone(),
            is_leader: self.leader.as_ref() == Some(&it.name),
        };
        self.members.iter().map(node).collect()
    }
}

impl UpdateOrchestrator {
    /// Returns the leader, the members and the quorum.
    ///
    /// # Errors
    ///
    /// Returns `no_daemon` if no member responds. The lack of a quorum is an error only after
    /// [`Self::require_quorum`].
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        let client = self.client()?;
        let (nodes, cluster) = (client.nodes().await?, client.cluster().await?);
        let stale = cluster
            .stale_ms
            .max(nodes.stale_ms)
            .map(Duration::from_millis);
        let members = nodes.nodes.into_iter().map(|it| MemberStatus {
            name: it.node.to_string(),
            address: it.address,
            is_voter: it.voter,
            is_reachable: stale.is_none().then_some(it.reachable),
        });
        Ok(ClusterStatus {
            leader: cluster
                .leader
                .filter(|_| stale.is_none())
                .map(|it| it.to_string()),
            term: cluster.term,
            members: members.collect(),
            quorum_size: majority(cluster.voters.len()),
            served_by: cluster.asked.node.to_string(),
            stale,
        })
    }
}
