//! The `http` adapter's probes of a database that replicates, and the transfer of its leadership.

use std::time::Duration;

use aegis_updates_core::fleet::view::Replication;
use tokio::time::{Instant, sleep};

use super::condition::text_at;
use super::{Endpoint, Http};
use crate::adapter::request::BufferedResponse;
use crate::adapter::{Error, Peer};

/// Stands for the next leader in the URL and body of `transfer_leadership`.
const SUCCESSOR: &str = "{successor}";
/// How long a transfer may take. It allows for an election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Http {
    pub const fn checks_rejoin(&self) -> bool {
        self.settings.caught_up.is_some()
    }

    /// Probes the database's role and progress. Returns `None` if `caught_up` is not configured.
    pub async fn replication(&self) -> Option<Replication> {
        let caught_up = self.settings.caught_up.as_ref()?;
        let (caught_up, is_leader) = tokio::join!(self.call(caught_up), self.is_leader());
        Some(Replication {
            group: Box::default(),
            is_leader: matches!(is_leader, Ok(true)),
            caught_up: caught_up
                .and(is_leader)
                .map(drop)
                .map_err(|error| error.to_string()),
        })
    }

    /// Also fails without a member ID, so that a wrong pointer is reported before a transfer needs it.
    async fn is_leader(&self) -> Result<bool, Error> {
        let Some(endpoint) = &self.settings.leader else {
            return Ok(false);
        };
        let (response, _) = self.read_member_id(endpoint).await?;
        match endpoint.check(&response) {
            Ok(()) => Ok(true),
            Err(Error::ConditionNotMet { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// If the database leads, transfers its leadership and waits until it no longer leads. Does
    /// nothing if there are no peers.
    pub async fn transfer_leadership(&self, peers: &[Peer]) -> Result<(), Error> {
        let Some(transfer) = &self.settings.transfer_leadership else {
            return Ok(());
        };
        if peers.is_empty() || !self.is_leader().await? {
            return Ok(());
        }
        let mut transfer = transfer.clone();
        let mut texts: Vec<&mut String> = [&mut transfer.url]
            .into_iter()
            .chain(&mut transfer.body)
            .collect();
        if texts.iter().any(|text| text.contains(SUCCESSOR)) {
            let successor = self.choose_successor(peers).await?;
            for text in &mut texts {
                **text = text.replace(SUCCESSOR, &successor);
            }
        }
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let requested = self.call_with_timeout(&transfer, TRANSFER_TIMEOUT).await;
        // The request also fails if leadership has just moved, so the probe decides.
        while !matches!(self.is_leader().await, Ok(false)) {
            let why = match &requested {
                Err(error) => error.to_string(),
                Ok(_) if Instant::now() >= deadline => {
                    format!("no other member took over within {TRANSFER_TIMEOUT:?}")
                }
                Ok(_) => {
                    sleep(TRANSFER_POLL_INTERVAL).await;
                    continue;
                }
            };
            return Err(Error::TransferFailed { why });
        }
        Ok(())
    }

    /// Returns the identifier of the first peer that is caught up.
    async fn choose_successor(&self, peers: &[Peer]) -> Result<String, Error> {
        let mut reasons = Vec::new();
        for peer in peers {
            match self.identify_if_caught_up(peer).await {
                Ok(successor) => return Ok(successor),
                Err(error) => reasons.push(error.to_string()),
            }
        }
        let why = format!(
            "no other member is known to be caught up: {}",
            reasons.join("; ")
        );
        Err(Error::TransferFailed { why })
    }

    async fn identify_if_caught_up(&self, peer: &Peer) -> Result<String, Error> {
        let settings = &self.settings;
        if let Some(caught_up) = &settings.caught_up {
            self.call(&caught_up.at(&peer.address)).await?;
        }
        let Some(leader) = &settings.leader else {
            return Ok(peer.name.clone());
        };
        let (_, id) = self.read_member_id(&leader.at(&peer.address)).await?;
        Ok(id.unwrap_or_else(|| peer.name.clone()))
    }

    /// Calls `leader` without testing its condition. Returns the response, and the member's ID if
    /// `member_id_pointer` is set.
    async fn read_member_id(
        &self,
        leader: &Endpoint,
    ) -> Result<(BufferedResponse, Option<String>), Error> {
        let unconditional = Endpoint {
            condition: None,
            ..leader.clone()
        };
        let response = self.call(&unconditional).await?;
        let Some(pointer) = &self.settings.member_id_pointer else {
            return Ok((response, None));
        };
        match text_at(&response.json()?, pointer) {
            Ok(id) => Ok((response, Some(id))),
            Err(why) => Err(Error::InvalidResponse {
                url: response.url,
                why,
            }),
        }
    }
}
