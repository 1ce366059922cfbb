//! The `Member` methods that propose a Raft log entry and wait until it is committed and applied.
//! On failure, the error states whether the entry may have been written.

use std::time::Duration;

use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use tokio::time::{Instant, timeout_at};

use super::Member;
use super::error::{Unavailable, WriteError};
use crate::application::Payload;
use crate::types::CommittedLeaderId;

/// The result of a committed and applied proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    pub index: u64,
    pub term: u64,
    /// The entry's `Applied::reply`.
    pub bytes: Vec<u8>,
}

impl Member {
    /// Appends, commits and applies a payload. Fails on a follower, which does not forward it.
    #[cfg(feature = "testing")]
    pub async fn propose(&self, payload: Payload, timeout: Duration) -> Result<Reply, WriteError> {
        self.submit(None, payload, timeout).await
    }

    /// Like `propose`, but appends the entry only if this member is the leader of `term`. Use it
    /// for decisions based on what the leader observed in that term.
    ///
    /// `R` is the caller's rejection type. This method never returns a rejection.
    pub async fn propose_in_term<R>(
        &self,
        term: u64,
        payload: Payload,
        timeout: Duration,
    ) -> Result<Reply, WriteError<R>> {
        self.submit(Some(term), payload, timeout).await
    }

    async fn submit<R>(
        &self,
        term: Option<u64>,
        payload: Payload,
        timeout: Duration,
    ) -> Result<Reply, WriteError<R>> {
        if self.is_halted() {
            return Err(WriteError::NotWritten(Unavailable::NoLeader));
        }
        let deadline = Instant::now() + timeout;
        let (responder, response) = ProgressResponder::complete_only();
        let mut write = self.0.raft.write(payload).responder(responder);
        if let Some(term) = term {
            write = write.with_leader(CommittedLeaderId {
                term,
                node: self.0.id,
            });
        }
        // Hand the entry to the Raft core.
        match timeout_at(deadline, write).await {
            Ok(Ok(())) => {}
            // The core may have written the entry before it stopped or timed out.
            Ok(Err(_)) | Err(_) => return Err(WriteError::OutcomeUnknown),
        }
        // Wait for the result. The layers are the timeout, the response channel and the write
        // itself.
        match timeout_at(deadline, response).await {
            Ok(Ok(Ok(written))) => {
                let (index, term) = (written.log_id.index, written.log_id.leader_id.term);
                Ok(Reply {
                    index,
                    term,
                    bytes: written.data,
                })
            }
            Ok(Ok(Err(ClientWriteError::ForwardToLeader(forward)))) => {
                Err(WriteError::NotWritten(match forward.reason {
                    ForwardReason::LeaseExpired => Unavailable::QuorumLost,
                    ForwardReason::LeadershipTransfer | ForwardReason::NotLeader => {
                        Unavailable::NoLeader
                    }
                }))
            }
            // Either a new leader truncated our log but may hold the entry itself, or the core
            // dropped the responder or timed out. In each case the entry may still commit.
            Ok(Ok(Err(_)) | Err(_)) | Err(_) => Err(WriteError::OutcomeUnknown),
        }
    }
}
