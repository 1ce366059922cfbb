//! Transfers the leadership of the database's replication group before its leader stops.

use std::time::Duration;

use futures_util::future::join_all;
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
struct Follower {
    id: String,
    address: String,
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
            return transfer.await.map_err(|why| Error::TransferFailed { why });
        }
        let result = timeout(OPTIONAL_TRANSFER_TIMEOUT, transfer).await;
        if let Err(why) = result.unwrap_or_else(|_| Err("timed out".to_owned())) {
            tracing::warn!(%why, "continuing without a transfer of the database's leadership");
        }
        Ok(())
    }

    async fn transfer(&self, endpoint: &Endpoint, peers: &[Peer]) -> Result<(), String> {
        let role = self.read_role(None).await?;
        if !role.is_leader {
            return Ok(());
        }
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        if !endpoint.names_successor() {
            return self.request_transfer(endpoint, deadline).await;
        }
        let followers = self.find_followers(&role, peers).await?;
        let mut reasons = Vec::new();
        // The database may reject a successor, such as the replica of a replica.
        for successor in &followers {
            let request = endpoint.with_successor(&successor.id, &successor.address);
            match self.request_transfer(&request, deadline).await {
                Ok(()) => return self.reconfigure(successor, &followers, deadline).await,
                Err(why) => reasons.push(why),
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        Err(reasons.join("; "))
    }

    /// Returns the possible successors, in the order of `peers`. Fails if there is none.
    async fn find_followers(&self, own: &Role, peers: &[Peer]) -> Result<Vec<Follower>, String> {
        let probes: Vec<_> = peers
            .iter()
            .map(|peer| self.probe_voter(&peer.address, self.connection.timeout))
            .collect();
        let roles = join_all(probes).await;
        let (mut followers, mut reasons) = (Vec::new(), Vec::new());
        for (peer, role) in peers.iter().zip(roles) {
            match role {
                Ok(role) if role.cluster_id == own.cluster_id => followers.push(Follower {
                    id: role.member_id.unwrap_or_else(|| peer.name.clone()),
                    address: peer.address.clone(),
                }),
                Ok(_) => reasons.push(format!("{} belongs to another cluster", peer.name)),
                Err(why) => reasons.push(why),
            }
        }
        if followers.is_empty() {
            return Err(format!(
                "no other member is known to be caught up: {}",
                reasons.join("; ")
            ));
        }
        Ok(followers)
    }

    async fn request_transfer(&self, request: &Endpoint, deadline: Instant) -> Result<(), String> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let requested = self.call_at(request, None, remaining).await;
        // The request also fails if leadership has just moved, so the probe decides.
        while !matches!(
            self.read_role(None).await,
            Ok(Role {
                is_leader: false,
                ..
            })
        ) {
            requested.as_ref().map_err(Error::to_string)?;
            pause(deadline).await?;
        }
        Ok(())
    }

    /// Points the other followers at the new leader, and has every member save its role.
    async fn reconfigure(
        &self,
        successor: &Follower,
        followers: &[Follower],
        deadline: Instant,
    ) -> Result<(), String> {
        let (follow, save) = (
            self.settings.follow_leader.as_ref(),
            self.settings.save_role.as_ref(),
        );
        if follow.is_none() && save.is_none() {
            return Ok(());
        }
        // The former leader steps down before its successor has accepted.
        let leader = Some(successor.address.as_str());
        while !self
            .read_role(leader)
            .await
            .is_ok_and(|role| role.is_leader)
        {
            pause(deadline).await?;
        }
        self.reconfigure_member(save, leader).await;
        self.reconfigure_member(save, None).await;
        let follow = follow.map(|it| it.with_successor(&successor.id, &successor.address));
        for follower in followers {
            let remote = Some(follower.address.as_str());
            if remote != leader {
                self.reconfigure_member(follow.as_ref(), remote).await;
                self.reconfigure_member(save, remote).await;
            }
        }
        Ok(())
    }

    /// Only logs a failure, because the leadership has moved and the member still replicates.
    async fn reconfigure_member(&self, endpoint: Option<&Endpoint>, remote: Option<&str>) {
        if let Some(endpoint) = endpoint
            && let Err(error) = self
                .call_at(endpoint, remote, self.connection.timeout)
                .await
        {
            tracing::warn!(%error, "failed to reconfigure a member after the leadership transfer");
        }
    }

    async fn read_role(&self, remote: Option<&str>) -> Result<Role, String> {
        let endpoints = [self.settings.leader.as_ref()];
        self.fetch_all(&endpoints, remote, self.connection.timeout)
            .await
            .role()
    }
}

/// Waits for the next poll. Fails once `deadline` has passed.
async fn pause(deadline: Instant) -> Result<(), String> {
    if Instant::now() >= deadline {
        return Err(format!(
            "no other member took over within {TRANSFER_TIMEOUT:?}"
        ));
    }
    sleep(TRANSFER_POLL_INTERVAL).await;
    Ok(())
}
