//! Transfers the leadership of the database's replication group before its leader stops.
//! `handover` covers a database that elects no leader.

use std::time::Duration;

use anyhow::{anyhow, bail};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::responses::Role;
use super::{Endpoint, Http};
use crate::adapter::{Error, Peer};

/// How long a transfer may take. It allows for an election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an optional transfer may delay the update.
const OPTIONAL_TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A voter of this database's group that is caught up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Follower {
    pub id: String,
    pub address: String,
}

impl Http {
    /// If the database leads, transfers its leadership and waits until it no longer leads. Does
    /// nothing if there are no peers.
    pub async fn transfer_leadership(&self, peers: &[Peer]) -> Result<(), Error> {
        let endpoint = self.settings.transfer_leadership.as_ref();
        let Some(endpoint) = endpoint.filter(|_| !peers.is_empty()) else {
            return Ok(());
        };
        let transfer = Box::pin(self.transfer(endpoint, peers));
        if !self.settings.transfer_optional {
            return transfer.await.map_err(|why| Error::TransferFailed {
                why: format!("{why:#}"),
            });
        }
        let result = timeout(OPTIONAL_TRANSFER_TIMEOUT, transfer).await;
        if let Err(why) = result.unwrap_or_else(|_| Err(anyhow!("timed out"))) {
            tracing::warn!(why = %format!("{why:#}"), "continuing without a transfer of the database's leadership");
        }
        Ok(())
    }

    async fn transfer(&self, endpoint: &Endpoint, peers: &[Peer]) -> anyhow::Result<()> {
        let role = self.read_role(None).await?;
        if !role.is_leader {
            return Ok(());
        }
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        if !endpoint.names_successor() {
            return self.request_transfer(endpoint, deadline).await;
        }
        let followers = self.find_successors(&role, peers).await?;
        let mut reasons = Vec::new();
        // The database may reject a successor, such as the replica of a replica.
        for successor in &followers {
            let request = endpoint.with_successor(&successor.id, &successor.address);
            match self.request_transfer(&request, deadline).await {
                Ok(()) => return Ok(()),
                Err(why) => reasons.push(format!("{why:#}")),
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        bail!(reasons.join("; "))
    }

    /// Returns the possible successors, in the order of `peers`. Fails if there is none.
    pub(super) async fn find_successors(
        &self,
        own: &Role,
        peers: &[Peer],
    ) -> anyhow::Result<Vec<Follower>> {
        let probes: Vec<_> = peers
            .iter()
            .map(|peer| self.check_successor(own, peer))
            .collect();
        let (mut followers, mut reasons) = (Vec::new(), Vec::new());
        for result in join_all(probes).await {
            match result {
                Ok(follower) => followers.push(follower),
                Err(why) => reasons.push(format!("{why:#}")),
            }
        }
        if followers.is_empty() {
            bail!(
                "no other member is known to be caught up and able to lead: {}",
                reasons.join("; ")
            );
        }
        Ok(followers)
    }

    /// Fails unless `peer` can take over from `leader`.
    pub(super) async fn check_successor(
        &self,
        leader: &Role,
        peer: &Peer,
    ) -> anyhow::Result<Follower> {
        let time_limit = self.connection.timeout;
        let role = self.probe_voter(&peer.address, time_limit).await?;
        if role.cluster_id != leader.cluster_id {
            bail!("{} belongs to another cluster", peer.name);
        }
        if let Some(endpoint) = &self.settings.promotable {
            self.call_at(endpoint, Some(&peer.address), time_limit)
                .await
                .map_err(|error| anyhow!("{} is not promotable: {error}", peer.name))?;
        }
        if let Some(capacity) = &self.settings.capacity {
            capacity
                .check(leader.usage, role.usage)
                .map_err(|error| anyhow!("{} is not promotable: {error}", peer.name))?;
        }
        Ok(Follower {
            id: role.member_id.unwrap_or_else(|| peer.name.clone()),
            address: peer.address.clone(),
        })
    }

    async fn request_transfer(&self, request: &Endpoint, deadline: Instant) -> anyhow::Result<()> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let requested = self.call_at(request, None, remaining).await;
        // The request also fails if leadership has just moved, so the probe decides.
        while self.leads(None).await.unwrap_or(true) {
            requested.as_ref().map_err(|error| anyhow!("{error}"))?;
            pause(deadline).await?;
        }
        Ok(())
    }

    pub(super) async fn read_role(&self, remote: Option<&str>) -> anyhow::Result<Role> {
        let endpoints = [self.settings.leader.as_ref()];
        self.fetch_all(&endpoints, remote, self.connection.timeout)
            .await
            .role()
    }
}

/// Waits for the next poll. Fails once `deadline` has passed.
pub(super) async fn pause(deadline: Instant) -> anyhow::Result<()> {
    if Instant::now() >= deadline {
        bail!("no other member took over within {TRANSFER_TIMEOUT:?}");
    }
    sleep(TRANSFER_POLL_INTERVAL).await;
    Ok(())
}
