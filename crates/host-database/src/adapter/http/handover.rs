//! The requests of a required handover: a leadership transfer in a database that elects no leader.
//!
//! Such a database does not repair a transfer that stops halfway, so each one is completed or
//! aborted. The executor stores the `Transfer` until then.

use std::collections::BTreeSet;

use anyhow::{Context as _, anyhow, bail};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::responses::Role;
use super::transfer::{Follower, pause};
use super::{Endpoint, Http};
use crate::adapter::{Error, Peer};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The leader's address. `None` means this host's database.
    from: Option<String>,
    to: Follower,
    /// The group's ID before the transfer, which can change it.
    cluster_id: Option<String>,
}

pub enum Outcome {
    Moved,
    /// The transfer has ended, and the successor is not the only leader.
    Failed(String),
    /// No member is known to lead, or the new roles are not saved.
    Stuck(String),
}

impl Http {
    /// Whether the leader must not stop without a handover, because no other would be elected.
    pub const fn requires_handover(&self) -> bool {
        let settings = &self.settings;
        settings.follow_leader.is_some()
            || settings.save_role.is_some()
            || settings.abort_transfer.is_some()
            || settings.hand_back
    }

    pub const fn hands_back(&self) -> bool {
        self.settings.hand_back
    }

    /// Whether the member at `remote`, or else this host's database, reports that it leads.
    pub async fn leads(&self, remote: Option<&str>) -> anyhow::Result<bool> {
        self.read_role(remote).await.map(|role| role.is_leader)
    }

    /// Like `leads`, but false if the role is unknown.
    pub async fn is_known_leader(&self, remote: Option<&str>) -> bool {
        self.leads(remote).await.unwrap_or(false)
    }

    /// Whether one of `peers` leads, even if the others have not joined its group yet.
    pub async fn has_leading_peer(&self, peers: &[Peer]) -> bool {
        let roles = self.read_roles(peers).await;
        roles.iter().any(|(_, role)| role.is_leader)
    }

    /// Whether one of `peers` leads, and every peer that responds is in its group.
    pub async fn is_led_by_peer(&self, peers: &[Peer]) -> bool {
        let roles = self.read_roles(peers).await;
        let mut leaders = roles.iter().filter(|(_, role)| role.is_leader);
        leaders.any(|(_, leader)| {
            roles
                .iter()
                .all(|(_, it)| it.cluster_id == leader.cluster_id)
        })
    }

    /// Returns the possible transfers from this host's database. Fails if there is none.
    pub async fn plan_handover(&self, candidates: &[Peer]) -> anyhow::Result<Vec<Transfer>> {
        if candidates.is_empty() {
            bail!("every other node is drained or marked down");
        }
        let own = self.read_role(None).await?;
        let successors = self.find_successors(&own, candidates).await?;
        let transfer = |to| Transfer {
            from: None,
            to,
            cluster_id: own.cluster_id.clone(),
        };
        Ok(successors.into_iter().map(transfer).collect())
    }

    /// Returns the transfer from the current leader to this host's database, `own`.
    pub async fn plan_hand_back(
        &self,
        own: &Peer,
        peers: &[Peer],
        unavailable: &BTreeSet<String>,
    ) -> anyhow::Result<Transfer> {
        let mut leaders = self.read_roles(peers).await;
        leaders.retain(|(_, role)| role.is_leader);
        let [(leader, role)] = leaders.as_slice() else {
            bail!("{} members report that they lead", leaders.len());
        };
        if unavailable.contains(&leader.name) {
            bail!("{} is drained or marked down", leader.name);
        }
        Ok(Transfer {
            from: Some(leader.address.clone()),
            to: self.check_successor(role, own).await?,
            cluster_id: role.cluster_id.clone(),
        })
    }

    /// Requests the transfer, and then completes or aborts it.
    pub async fn run_transfer(
        &self,
        transfer: &Transfer,
        peers: &[Peer],
        deadline: Instant,
    ) -> Outcome {
        let Some(endpoint) = &self.settings.transfer_leadership else {
            return Outcome::Failed("`transfer_leadership` is not set".to_owned());
        };
        let (from, to) = (transfer.from.as_deref(), &transfer.to);
        let request = endpoint.with_successor(&to.id, &to.address);
        let remaining = deadline.saturating_duration_since(Instant::now());
        let time_limit = remaining.max(self.connection.timeout);
        // A request without a response may still take effect.
        if let Err(error) = self.call_at(&request, from, time_limit).await
            && !matches!(
                error,
                Error::CommandTimedOut { .. } | Error::NoResponse { .. }
            )
            && self.is_known_leader(from).await
        {
            return Outcome::Failed(error.to_string());
        }
        self.finish_transfer(transfer, peers, deadline).await
    }

    /// Waits for the successor to lead, and aborts the transfer at `deadline`. Safe to repeat.
    pub async fn finish_transfer(
        &self,
        transfer: &Transfer,
        peers: &[Peer],
        deadline: Instant,
    ) -> Outcome {
        let (from, to) = (transfer.from.as_deref(), transfer.to.address.as_str());
        let successor = loop {
            let role = self.read_role(Some(to)).await;
            if let Ok(role) = &role
                && role.is_leader
                && !self.is_known_leader(from).await
            {
                let result = self.reconfigure(transfer, role, peers).await;
                return result.map_or_else(
                    |why| Outcome::Stuck(format!("{why:#}")),
                    |()| Outcome::Moved,
                );
            }
            if pause(deadline).await.is_err() {
                break role.map(|role| role.is_leader);
            }
        };
        let why = match successor {
            Ok(true) => return Outcome::Failed(format!("both {to} and the former leader lead")),
            // The successor may have taken over, and an abort would then create a second leader.
            Err(why) if !self.is_known_leader(from).await => {
                format!("the role of {to} is unknown ({why:#})")
            }
            _ => match self.abort(transfer).await {
                Ok(()) => format!("{to} did not take over in time, so the transfer was aborted"),
                Err(why) => format!("{to} did not take over in time ({why:#})"),
            },
        };
        let mut others = peers.to_vec();
        others.retain(|peer| peer.address != to);
        if self.is_known_leader(from).await || self.is_led_by_peer(&others).await {
            Outcome::Failed(format!("{why}; see the database's log on both members"))
        } else {
            Outcome::Stuck(format!(
                "{why}; if no member leads, abort the transfer with the database's own tools"
            ))
        }
    }

    async fn abort(&self, transfer: &Transfer) -> anyhow::Result<()> {
        let endpoint = self.settings.abort_transfer.as_ref();
        let endpoint = endpoint.context("`database.http.abort_transfer` is not set")?;
        let request = endpoint.with_successor(&transfer.to.id, &transfer.to.address);
        self.call_at(&request, transfer.from.as_deref(), self.connection.timeout)
            .await
            .map(drop)
            .map_err(|error| anyhow!("abort: {error}"))
    }

    /// Points the other followers at the new leader, and has every member save its role.
    ///
    /// The former leader saves only after the successor has. Otherwise each could restart as the
    /// other's follower.
    async fn reconfigure(
        &self,
        transfer: &Transfer,
        leader: &Role,
        peers: &[Peer],
    ) -> anyhow::Result<()> {
        let (save, to) = (self.settings.save_role.as_ref(), &transfer.to);
        let parties = [Some(to.address.as_str()), transfer.from.as_deref()];
        for party in parties {
            if let Some(save) = save
                && let Err(error) = self.call_at(save, party, self.connection.timeout).await
            {
                bail!(
                    "{} took over, but `save_role` failed and will be retried: {error}",
                    to.address
                );
            }
        }
        let follow = self.settings.follow_leader.as_ref();
        let follow = follow.map(|it| it.with_successor(&to.id, &to.address));
        for (peer, role) in self.read_roles(peers).await {
            let remote = Some(peer.address.as_str());
            // A member of another group would lose its data.
            let is_member = [&transfer.cluster_id, &leader.cluster_id].contains(&&role.cluster_id);
            if is_member && !role.is_leader && !role.is_learner && !parties.contains(&remote) {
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

    /// Returns the roles of the peers that respond.
    async fn read_roles<'a>(&self, peers: &'a [Peer]) -> Vec<(&'a Peer, Role)> {
        let reads: Vec<_> = peers
            .iter()
            .map(|peer| self.read_role(Some(&peer.address)))
            .collect();
        let roles = join_all(reads).await;
        let pairs = peers.iter().zip(roles);
        pairs
            .filter_map(|(peer, role)| Some((peer, role.ok()?)))
            .collect()
    }
}
