//! Linearizable reads on any member, using the read index (§8 of the Raft paper). The leader
//! confirms its leadership with a quorum and returns an index. This member then waits until it has
//! applied that index.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Member;
use super::error::Unavailable;
use crate::network::{ReadIndexResponse, local_read_index};

/// The initial and maximum delays between attempts to get a read index. The delay grows because
/// many readers may be waiting for a slow election.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(160);

impl Member {
    /// Gets a read index from the leader, waits until it is applied here and returns it. Reads of
    /// the application's state after this call are linearizable.
    pub async fn read_index(&self, timeout: Duration) -> Result<u64, Unavailable> {
        if self.is_halted() {
            return Err(Unavailable::NoLeader);
        }
        let deadline = Instant::now() + timeout;
        let index = self.fetch_read_index(deadline).await?;
        self.wait_applied(index, deadline).await?;
        Ok(index)
    }

    /// Waits until this member has applied `index`.
    #[cfg(feature = "testing")]
    pub async fn wait_until_applied(
        &self,
        index: u64,
        timeout: Duration,
    ) -> Result<(), Unavailable> {
        self.wait_applied(index, Instant::now() + timeout).await
    }

    /// Requests a read index from the current leader, and retries across leader changes until
    /// `deadline`.
    async fn fetch_read_index(&self, deadline: Instant) -> Result<u64, Unavailable> {
        let mut pause = RETRY_DELAY;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let leader = self.view().leader;
            let response = match leader {
                Some(leader) if leader == self.0.id => {
                    Some(local_read_index(&self.0.raft, remaining).await)
                }
                Some(leader) => self.0.network.read_index(leader, remaining).await,
                None => None,
            };
            let error = match response {
                Some(ReadIndexResponse::Index(index)) => return Ok(index),
                Some(ReadIndexResponse::QuorumLost) => return Err(Unavailable::QuorumLost),
                Some(ReadIndexResponse::NotLeader) => Unavailable::NoLeader,
                None if leader.is_none() => Unavailable::NoLeader,
                // A leader is known but did not respond.
                None => Unavailable::QuorumLost,
            };
            if !self.view().running {
                return Err(Unavailable::ShuttingDown);
            }
            // Retry after the delay, or immediately if the leader changes.
            let mut progress = self.watch();
            let retry_at = (Instant::now() + pause).min(deadline);
            let leader_changed =
                progress.wait_for(|status| status.leader != leader || !status.running);
            let _ = timeout_at(retry_at, leader_changed).await;
            pause = RETRY_DELAY_MAX.min(pause * 2);
            if Instant::now() >= deadline {
                return Err(error);
            }
        }
    }

    async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), Unavailable> {
        let mut applied = self.0.applied.clone();
        let mut progress = self.watch();
        let wait = async {
            tokio::select! {
                reached = applied.wait_for(|applied| *applied >= Some(index)) => reached.is_ok(),
                _ = progress.wait_for(|status| !status.running) => false,
            }
        };
        match timeout_at(deadline, wait).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Unavailable::ShuttingDown),
            Err(_) => Err(Unavailable::QuorumLost),
        }
    }
}
