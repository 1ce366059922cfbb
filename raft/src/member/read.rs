//! Linearizable reads on any member, using Raft's read index (§8). The leader confirms its
//! leadership with a quorum and returns an index. This member then waits until it has applied that
//! index.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Member;
use super::error::Unavailable;
use crate::network::{ReadIndexAnswer, read_point};

/// The initial and maximum delays between attempts to get a read index. The delay grows because
/// many readers may be waiting for a slow election.
const ASK_AGAIN: Duration = Duration::from_millis(20);
const ASK_AGAIN_MAX: Duration = Duration::from_millis(160);

impl Member {
    /// Gets a read index from the leader, waits until it is applied here and returns it. Reads of
    /// the application's state after this call are linearizable.
    pub async fn read_index(&self, timeout: Duration) -> Result<u64, Unavailable> {
        let deadline = Instant::now() + timeout;
        let index = self.ask_for_point(deadline).await?;
        self.wait_applied(index, deadline).await?;
        Ok(index)
    }

    /// Waits until this member has applied `index`.
    pub async fn applied(&self, index: u64, timeout: Duration) -> Result<(), Unavailable> {
        self.wait_applied(index, Instant::now() + timeout).await
    }

    /// Requests a read index from the current leader, and retries across leader changes until
    /// `deadline`.
    async fn ask_for_point(&self, deadline: Instant) -> Result<u64, Unavailable> {
        let mut pause = ASK_AGAIN;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let leader = self.view().leader;
            let answer = match leader {
                Some(leader) if leader == self.0.id => Some(read_point(&self.0.raft, left).await),
                Some(leader) => self.0.network.read_index(leader, left).await,
                None => None,
            };
            let lost = match answer {
                Some(ReadIndexAnswer::At(index)) => return Ok(index),
                Some(ReadIndexAnswer::QuorumLost) => return Err(Unavailable::QuorumLost),
                Some(ReadIndexAnswer::NotLeader) => Unavailable::NoLeader,
                None if leader.is_none() => Unavailable::NoLeader,
                None => Unavailable::QuorumLost,
            };
            if !self.view().running {
                return Err(Unavailable::ShuttingDown);
            }
            // Retry after the delay, or immediately if the leader changes.
            let mut progress = self.watch();
            let again = (Instant::now() + pause).min(deadline);
            let moved = progress.wait_for(|now| now.leader != leader || !now.running);
            let _ = timeout_at(again, moved).await;
            pause = ASK_AGAIN_MAX.min(pause * 2);
            if Instant::now() >= deadline {
                return Err(lost);
            }
        }
    }

    async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), Unavailable> {
        let mut applied = self.0.applied.clone();
        let mut progress = self.watch();
        let waited = async {
            tokio::select! {
                reached = applied.wait_for(|applied| *applied >= Some(index)) => reached.is_ok(),
                _ = progress.wait_for(|now| !now.running) => false,
            }
        };
        match timeout_at(deadline, waited).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Unavailable::ShuttingDown),
            Err(_) => Err(Unavailable::QuorumLost),
        }
    }
}
