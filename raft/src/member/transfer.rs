//! Leadership transfer. A failed transfer blocks writes until the next election, so this module
//! first checks that the target is a voter, is reachable and has the whole log.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::error::TransferError;
use super::{Member, SHUTDOWN_TRANSFER_TIMEOUT};
use crate::view::{ConsensusView, Role};

impl Member {
    /// Transfers leadership to `to`, waits for the outcome and returns the new term.
    pub async fn transfer_leader(&self, to: u64, timeout: Duration) -> Result<u64, TransferError> {
        let deadline = Instant::now() + timeout;
        let view = self.view();
        if view.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        if to == self.0.id {
            return Err(TransferError::BadTarget(format!(
                "member {to} is already the leader"
            )));
        }
        if !view.voters.contains(&to) {
            return Err(TransferError::BadTarget(format!(
                "member {to} is not a voter"
            )));
        }
        let term = view.term;
        self.wait_ready(to, term, deadline).await?;
        let started = self.0.raft.trigger().transfer_leader(to).await;
        started.map_err(|error| TransferError::Fatal(error.to_string()))?;
        self.wait_outcome(to, term, deadline).await
    }

    /// Waits until the target has every entry and has responded within the last three heartbeat
    /// intervals.
    async fn wait_ready(&self, to: u64, term: u64, deadline: Instant) -> Result<(), TransferError> {
        let heartbeat = Duration::from_millis(self.0.timing.heartbeat_ms);
        loop {
            let view = self.view();
            if view.role != Role::Leader || view.term != term {
                return Err(TransferError::NotLeader);
            }
            let Some(not_ready_reason) = not_ready_reason(&view, to, heartbeat * 3) else {
                return Ok(());
            };
            if Instant::now() + heartbeat >= deadline {
                return Err(TransferError::TargetNotReady(not_ready_reason));
            }
            // Poll, because contact ages change without a notification.
            tokio::time::sleep((heartbeat / 4).max(Duration::from_millis(1))).await;
        }
    }

    async fn wait_outcome(
        &self,
        to: u64,
        term: u64,
        deadline: Instant,
    ) -> Result<u64, TransferError> {
        let mut progress = self.watch();
        let election = progress
            .wait_for(|status| (status.term > term && status.leader.is_some()) || !status.running);
        let status = match timeout_at(deadline, election).await {
            Err(_) => return Err(TransferError::TimedOut),
            Ok(Err(_)) => return Err(TransferError::Fatal("the Raft core has stopped".to_owned())),
            Ok(Ok(status)) => *status,
        };
        match status.leader {
            Some(leader) if leader == to => Ok(status.term),
            Some(leader) if status.running => Err(TransferError::OtherLeaderElected {
                leader,
                term: status.term,
            }),
            _ => Err(TransferError::Fatal("the Raft core has stopped".to_owned())),
        }
    }

    /// Transfers leadership to the voter with the longest log. If there is none or the transfer
    /// fails, the remaining members hold a normal election.
    pub(super) async fn transfer_before_shutdown(&self) {
        let view = self.view();
        if view.role != Role::Leader {
            return;
        }
        let voters = view
            .replication
            .iter()
            .filter(|(id, _)| view.voters.contains(id));
        let Some((to, _)) = voters.max_by_key(|(_, replication)| replication.matched) else {
            return;
        };
        match self.transfer_leader(*to, SHUTDOWN_TRANSFER_TIMEOUT).await {
            Ok(term) => tracing::info!(to, term, "transferred leadership before shutdown"),
            Err(error) => {
                tracing::warn!(to, %error, "failed to transfer leadership before shutdown")
            }
        }
    }
}

/// Returns the reason that `to` cannot take over leadership now, if there is one.
fn not_ready_reason(view: &ConsensusView, to: u64, contact_age_max: Duration) -> Option<String> {
    let Some(replication) = view.replication.get(&to) else {
        return Some(format!(
            "member {to} has no replication status in this term"
        ));
    };
    if replication.matched < view.last_log {
        let (matched, last_log) = (replication.matched, view.last_log);
        return Some(format!(
            "member {to} has replicated the log up to {matched:?} of {last_log:?}"
        ));
    }
    match replication.last_contact_age {
        Some(age) if age <= contact_age_max => None,
        Some(age) => Some(format!("member {to} last responded {age:?} ago")),
        None => Some(format!("member {to} has not responded in this term")),
    }
}
