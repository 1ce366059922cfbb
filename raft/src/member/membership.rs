//! The `Member` methods that change the Raft membership. Changes run one at a time, and each waits
//! until the new membership is committed. The caller decides which members may join or vote.
//!
//! `retain` is openraft's flag for a voter that is removed: if true, it stays on as a learner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::{Instant, timeout_at};

use super::Member;
use super::error::MembershipError;
use crate::application::Node;
use crate::types::Types;
use crate::view::Role;

type Change = ChangeMembers<u64, Node>;

impl Member {
    /// Adds a learner. Waits for the change to commit, but not for the learner to catch up.
    pub async fn add_learner(
        &self,
        id: u64,
        node: Node,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let view = self.view();
        if let Some(existing) = view.nodes.get(&id) {
            return if *existing == node {
                Ok(())
            } else {
                refused(format!("member {id} already exists as {existing}"))
            };
        }
        // `true` is `retain`, which has no effect because no voter is removed.
        self.change(
            ChangeMembers::AddNodes(BTreeMap::from([(id, node)])),
            true,
            timeout,
        )
        .await
    }

    /// Promotes a learner to a voter.
    pub async fn promote(&self, id: u64, timeout: Duration) -> Result<(), MembershipError> {
        let view = self.view();
        if view.voters.contains(&id) && !view.membership_changing {
            return Ok(());
        }
        // `true` is `retain`, which has no effect because no voter is removed.
        self.change(
            ChangeMembers::AddVoterIds(BTreeSet::from([id])),
            true,
            timeout,
        )
        .await
    }

    /// Demotes a voter to a learner.
    pub async fn demote(&self, id: u64, timeout: Duration) -> Result<(), MembershipError> {
        self.check_not_self(id)?;
        let view = self.view();
        if view.learners.contains(&id) && !view.membership_changing {
            return Ok(());
        }
        // `true` is `retain`, which keeps the voter as a learner.
        self.change(
            ChangeMembers::RemoveVoters(BTreeSet::from([id])),
            true,
            timeout,
        )
        .await
    }

    /// Removes a member permanently. Its ID is never reused. The leader cannot remove itself and
    /// must transfer leadership first.
    pub async fn remove(&self, id: u64, timeout: Duration) -> Result<(), MembershipError> {
        self.check_not_self(id)?;
        let view = self.view();
        let ids = BTreeSet::from([id]);
        let change = match (view.voters.contains(&id), view.nodes.contains_key(&id)) {
            (true, _) => ChangeMembers::RemoveVoters(ids),
            (false, true) => ChangeMembers::RemoveNodes(ids),
            (false, false) => return Ok(()),
        };
        // `false` is `retain`, so a voter does not stay on as a learner.
        self.change(change, false, timeout).await
    }

    /// Replaces a member's name, address and pinned key.
    pub async fn set_node(
        &self,
        id: u64,
        node: Node,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        if !self.view().nodes.contains_key(&id) {
            return refused(format!("member {id} does not exist"));
        }
        // `true` is `retain`, which has no effect because no voter is removed.
        self.change(
            ChangeMembers::SetNodes(BTreeMap::from([(id, node)])),
            true,
            timeout,
        )
        .await
    }

    /// Demotes every other voter. With three or more voters, this takes joint consensus.
    #[cfg(feature = "testing")]
    pub async fn demote_all_others(&self, timeout: Duration) -> Result<(), MembershipError> {
        let change = ChangeMembers::ReplaceAllVoters(BTreeSet::from([self.0.id]));
        self.change(change, true, timeout).await
    }

    /// Completes a change that was left in joint consensus. A change of one voter needs no joint
    /// consensus, but a migrated log can end in it. If `retain` is true, removed voters become
    /// learners.
    pub async fn finish_membership_change(
        &self,
        retain: bool,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let deadline = Instant::now() + timeout;
        let Ok(_guard) = self.0.membership_lock.try_lock() else {
            return Err(MembershipError::InProgress);
        };
        self.wait_for_first_commit(deadline).await;
        // An empty change makes openraft leave joint consensus for the new voter set.
        let no_op = ChangeMembers::AddVoterIds(BTreeSet::new());
        self.commit(no_op, retain, deadline).await
    }

    fn check_not_self(&self, id: u64) -> Result<(), MembershipError> {
        if id == self.0.id {
            return refused(
                "the leader cannot demote or remove itself; transfer leadership first".to_owned(),
            );
        }
        Ok(())
    }

    /// Commits `change` if this member is the leader and no other change is in progress. If
    /// `retain` is true, removed voters become learners.
    async fn change(
        &self,
        change: Change,
        retain: bool,
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        let deadline = Instant::now() + timeout;
        let Ok(_guard) = self.0.membership_lock.try_lock() else {
            return Err(MembershipError::InProgress);
        };
        self.wait_for_first_commit(deadline).await;
        let view = self.view();
        if view.role != Role::Leader {
            return Err(MembershipError::NotLeader);
        }
        if view.membership_changing {
            return Err(MembershipError::InProgress);
        }
        self.commit(change, retain, deadline).await
    }

    async fn commit(
        &self,
        change: Change,
        retain: bool,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let changed = timeout_at(deadline, self.0.raft.change_membership(change, retain)).await;
        let index = match changed {
            Err(_) => return Err(MembershipError::Unknown),
            Ok(Ok(response)) => response.log_id.index,
            Ok(Err(error)) => return Err(self.map_change_error(error)),
        };
        self.wait_committed(index, deadline).await
    }

    /// Gives a new leader one election timeout to commit an entry of its own term. Until then, openraft
    /// rejects membership changes, and the current membership can appear uncommitted.
    async fn wait_for_first_commit(&self, deadline: Instant) {
        let limit = Duration::from_millis(self.0.timing.election_max_ms);
        let is_ready = |metrics: &RaftMetrics<Types>| {
            let applied_term = metrics.last_applied.map(|log_id| log_id.leader_id.term);
            !metrics.state.is_leader() || applied_term == Some(metrics.current_term)
        };
        let wait = self.0.raft.wait(Some(limit));
        // After a failed wait, the change itself returns the error.
        let _ = timeout_at(deadline, wait.metrics(is_ready, "first commit")).await;
    }

    /// Waits until the membership at `index` is committed, so that the next change can start.
    async fn wait_committed(&self, index: u64, deadline: Instant) -> Result<(), MembershipError> {
        let mut metrics = self.0.raft.metrics();
        loop {
            let is_committed = {
                let current = metrics.borrow_watched();
                let committed = &current.committed_membership_config;
                committed
                    .log_id()
                    .is_some_and(|log_id| log_id.index >= index)
                    && *committed == current.membership_config
            };
            if is_committed {
                return Ok(());
            }
            match timeout_at(deadline, metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => {
                    return Err(MembershipError::Fatal(
                        "the Raft core has stopped".to_owned(),
                    ));
                }
                Err(_) => return Err(MembershipError::Unknown),
            }
        }
    }

    fn map_change_error(
        &self,
        error: RaftError<Types, ClientWriteError<Types>>,
    ) -> MembershipError {
        let error = match error {
            RaftError::APIError(error) => error,
            RaftError::Fatal(error) => return MembershipError::Fatal(error.to_string()),
        };
        match error {
            ClientWriteError::ForwardToLeader(_) => MembershipError::NotLeader,
            ClientWriteError::LogEntryDiscarded(_) => MembershipError::Unknown,
            ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_),
            ) => MembershipError::InProgress,
            other => MembershipError::Refused(other.to_string()),
        }
    }
}

fn refused(reason: String) -> Result<(), MembershipError> {
    Err(MembershipError::Refused(reason))
}
