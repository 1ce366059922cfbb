//! Leadership transfers and membership changes, which the leader performs.
//!
//! A change has three steps: commit `OpenMembership`, change the Raft configuration, and commit
//! `CloseMembership`. The leader also makes changes automatically. It adds joined nodes as
//! learners, promotes them, and completes changes that a failed leader left open. It derives this
//! work from the current state each time, so a new leader can continue it.
//!
//! On every member, the same background task announces changed addresses and keeps the certificates
//! up to date.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::cluster::open_membership;
use aegis_updates_cluster::state_machine::commands::{
    Change, CloseMembership, Command, OpenMembership,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::quorum_math::{majority, voter_target};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_raft::application::Node as RaftNode;
use aegis_updates_raft::member::{MembershipError, TransferError};
use aegis_updates_raft::view::ConsensusView;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::MemberService;
use crate::control::evidence::{caught_up, counts_for_quorum};
use crate::control::peers::wire::{
    self, LeaderResponse, MembershipOperation, MembershipRequest, MembershipResponse,
};
use crate::control::reconciler::HANDOFF_TIMEOUT;
use crate::control::service::{MembershipAction, Unavailable, WriteError, WriteRequest};

/// How long to wait for a new configuration to commit. This does not include a learner catching up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Allows for one membership change and one leadership transfer.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request waits for another change to finish.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after a failed key update, so that a cluster that has lost its CA key is not asked for
/// it constantly.
const KEYS_RETRY_DELAY: Duration = Duration::from_secs(5);

/// A membership operation that the leader performs automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
enum MembershipTask {
    /// Leaves a joint configuration, because the leader that entered it crashed, lost leadership or
    /// timed out. `leaves` is the member that loses its vote, and `retain` keeps it as a learner.
    Finish {
        retain: bool,
        leaves: Option<MemberId>,
    },
    /// Closes a change that is open but no longer in progress. `done` is whether it took effect.
    Close {
        done: bool,
    },
    /// Adds a node that has joined to the Raft group.
    AddLearner {
        member: MemberId,
        raft_node: RaftNode,
    },
    Promote {
        node: NodeName,
        member: MemberId,
    },
    /// Updates a member's address in the Raft configuration to match the cluster state.
    UpdateAddress {
        member: MemberId,
        raft_node: RaftNode,
    },
}

impl MemberService {
    /// Runs a transfer or membership change on the leader, forwarding it if necessary.
    pub(super) async fn change_membership_via_leader(
        &self,
        request: MembershipRequest,
    ) -> Result<Reply, WriteError> {
        self.call_leader(
            wire::MEMBERSHIP,
            &request,
            || Box::pin(self.handle_membership_request(&request)),
            OPERATION_TIMEOUT,
        )
        .await?
    }

    /// Runs a transfer or membership change if this member is the leader.
    pub(crate) async fn handle_membership_request(
        &self,
        request: &MembershipRequest,
    ) -> MembershipResponse {
        if !self.is_leader() {
            return LeaderResponse::NotLeader;
        }
        let operation = async {
            match &request.act {
                MembershipOperation::Transfer { to } => self.transfer(to).await,
                MembershipOperation::Change { node, act: action } => {
                    self.change(request, node, *action).await
                }
                MembershipOperation::CheckRemoval { node, promoted } => {
                    let checked = self.check_planned_removal(node, promoted.as_ref()).await;
                    LeaderResponse::Known(checked.map_err(WriteError::Refused))
                }
            }
        };
        // If the quorum is lost, the next leader closes any change that was opened.
        tokio::select! {
            response = operation => response,
            () = self.wait_for_quorum_loss() => LeaderResponse::Known(Err(WriteError::OutcomeUnknown)),
        }
    }

    async fn transfer(&self, to: &NodeName) -> MembershipResponse {
        let target = match self.replica.state().node(to) {
            Ok(node) => node.member,
            Err(refusal) => return LeaderResponse::Known(Err(WriteError::Refused(refusal))),
        };
        if target == self.replica.me() {
            return LeaderResponse::Known(Ok(Reply::Unchanged));
        }
        let member = self.replica.member();
        let result = member.transfer_leader(target.0, HANDOFF_TIMEOUT).await;
        LeaderResponse::Known(match result {
            Ok(_) => Ok(Reply::Done),
            Err(TransferError::NotLeader) => return LeaderResponse::NotLeader,
            Err(error @ (TransferError::BadTarget(_) | TransferError::TargetNotReady(_))) => {
                Err(WriteError::Refused(Refusal::WouldLoseQuorum {
                    detail: error.to_string(),
                }))
            }
            Err(error) => {
                tracing::warn!(%to, %error, "failed to transfer leadership to the requested member");
                Err(WriteError::OutcomeUnknown)
            }
        })
    }

    /// Promotes, demotes or removes a node, after checking that the cluster keeps its quorum.
    async fn change(
        &self,
        request: &MembershipRequest,
        node: &NodeName,
        action: MembershipAction,
    ) -> MembershipResponse {
        let member = match self.replica.state().node(node) {
            Ok(node) => node.member,
            Err(refusal) => return LeaderResponse::Known(Err(WriteError::Refused(refusal))),
        };
        // A leader cannot demote or remove itself. After the transfer, the caller retries on the
        // new leader.
        if member == self.replica.me() && action != MembershipAction::Promote {
            return if self.transfer_to_any_voter().await {
                LeaderResponse::NotLeader
            } else {
                LeaderResponse::Known(Err(WriteError::Refused(Refusal::WouldLoseQuorum {
                    detail: "this member is the leader, and no other voter can take over"
                        .to_owned(),
                })))
            };
        }
        let change = match action {
            MembershipAction::Promote => Change::Promote { node: node.clone() },
            MembershipAction::Demote => Change::Demote { node: node.clone() },
            MembershipAction::Remove => Change::Remove {
                node: node.clone(),
                // The leader overwrites this from its health samples when it proposes the command.
                reachable: false,
            },
        };
        // Automatic changes such as promotions finish quickly, so wait briefly instead of rejecting
        // the request.
        let Ok(_guard) = timeout(LOCK_TIMEOUT, self.membership_lock.lock()).await else {
            return LeaderResponse::Known(Err(WriteError::Refused(Refusal::MembershipChanging)));
        };
        // If the state machine would reject the change, propose it anyway, so that its rejection
        // takes precedence over the quorum check.
        if open_membership::check(&self.replica.state(), &change).is_ok()
            && let Err(refusal) = check_quorum_after(&self.replica.consensus(), action, member)
        {
            return LeaderResponse::Known(Err(WriteError::Refused(refusal)));
        }
        let requester = (request.actor.clone(), request.reason.clone());
        LeaderResponse::Known(self.run_change(requester, change, member, None).await)
    }

    /// Runs the checks of a removal on the membership that the promotion would produce.
    async fn check_planned_removal(
        &self,
        node: &NodeName,
        promoted: Option<&NodeName>,
    ) -> Result<Reply, Refusal> {
        let guard = timeout(LOCK_TIMEOUT, self.membership_lock.lock()).await;
        let _guard = guard.map_err(|_elapsed| Refusal::MembershipChanging)?;
        let mut state = State::clone(&self.replica.state());
        let mut consensus = self.replica.consensus();
        if let Some(promoted) = promoted {
            let member = state.node(promoted)?.member;
            state.head.membership.voters.insert(member);
            consensus.voters.insert(member.0);
        }
        let removal = Change::Remove {
            node: node.clone(),
            reachable: self.replica.is_reachable(state.head.term.number, node),
        };
        open_membership::check(&state, &removal)?;
        check_quorum_after(
            &consensus,
            MembershipAction::Remove,
            state.node(node)?.member,
        )?;
        Ok(Reply::Unchanged)
    }

    /// Transfers leadership to the most up-to-date other voter, and returns whether that succeeded.
    async fn transfer_to_any_voter(&self) -> bool {
        let view = self.replica.consensus();
        let targets = view
            .replication
            .iter()
            .filter(|(id, progress)| view.voters.contains(id) && caught_up(progress, view.last_log))
            .map(|(id, _)| *id);
        let Some(target) = targets.max_by_key(|id| view.replication.get(id).map(|r| r.matched))
        else {
            return false;
        };
        let member = self.replica.member();
        member
            .transfer_leader(target, HANDOFF_TIMEOUT)
            .await
            .is_ok()
    }

    /// Opens, performs and closes one membership change. `raft_node` describes the member for
    /// `Change::Add`.
    async fn run_change(
        &self,
        (actor, reason): (Principal, Option<String>),
        change: Change,
        member: MemberId,
        raft_node: Option<RaftNode>,
    ) -> Result<Reply, WriteError> {
        let open = WriteRequest {
            actor,
            reason,
            request: None,
            command: Command::OpenMembership(OpenMembership {
                change: change.clone(),
            }),
        };
        self.write_as_leader(open).await?;
        let raft = self.replica.member();
        let result = match (&change, raft_node) {
            (Change::Add { .. }, Some(raft_node)) => {
                raft.add_learner(member.0, raft_node, CHANGE_TIMEOUT).await
            }
            (Change::Promote { .. }, _) => raft.promote(member.0, CHANGE_TIMEOUT).await,
            (Change::Demote { .. }, _) => raft.demote(member.0, CHANGE_TIMEOUT).await,
            (Change::Remove { .. }, _) => raft.remove(member.0, CHANGE_TIMEOUT).await,
            (Change::Add { .. }, None) => Ok(()),
        };
        let succeeded = match result {
            Ok(()) => true,
            // The change can still take effect. The leader closes it later with the actual outcome.
            Err(MembershipError::Unknown) => {
                return Err(WriteError::OutcomeUnknown);
            }
            Err(ref error) => {
                tracing::warn!(?change, %error, "aborted a membership change");
                false
            }
        };
        let close = self
            .replica
            .member_request(Command::CloseMembership(CloseMembership {
                done: succeeded,
            }));
        let reply = self.write_as_leader(close).await?;
        match result {
            Ok(()) => Ok(reply),
            Err(MembershipError::InProgress) => {
                Err(WriteError::Refused(Refusal::MembershipChanging))
            }
            Err(MembershipError::NotLeader | MembershipError::Fatal(_)) => {
                Err(Unavailable::NoLeader.into())
            }
            Err(error) => Err(WriteError::Refused(Refusal::WouldLoseQuorum {
                detail: error.to_string(),
            })),
        }
    }

    /// Leaves a joint configuration. If that would remove this leader's vote, transfers leadership
    /// instead, and the next leader completes the change.
    async fn finish(&self, retain: bool, leaves: Option<MemberId>) -> Result<Reply, WriteError> {
        if leaves == Some(self.replica.me()) {
            self.transfer_to_any_voter().await;
            return Err(Unavailable::NoLeader.into());
        }
        let member = self.replica.member();
        match member
            .finish_membership_change(retain, CHANGE_TIMEOUT)
            .await
        {
            Ok(()) => Ok(Reply::Done),
            Err(error) => {
                tracing::warn!(%error, "failed to complete an interrupted membership change");
                Err(WriteError::OutcomeUnknown)
            }
        }
    }

    /// Writes on this member as the leader, without forwarding or retrying.
    pub(super) async fn write_as_leader(&self, request: WriteRequest) -> Result<Reply, WriteError> {
        let deadline = Instant::now() + self.replica.timeouts().write;
        let written = self.replica.write_local(&request, deadline).await?;
        Ok(written.reply)
    }

    /// Proposes this host's configured addresses if they differ from those in the cluster state.
    async fn announce_addresses(&self) {
        let Some(configured) = self.local_host.addresses() else {
            return;
        };
        let state = self.replica.state();
        let recorded = state.nodes.get(&configured.node);
        let moved = recorded.filter(|node| {
            let recorded = (&node.address, &node.api, &node.peer);
            node.member == self.replica.me()
                && recorded != (&configured.address, &configured.api, &configured.peer)
        });
        if moved.is_none() {
            return;
        }
        let submitted = self.replica.submit(
            self.replica
                .member_request(Command::UpdateAddresses(configured)),
        );
        match submitted.await {
            Ok(_) => tracing::info!("announced this host's new addresses to the cluster"),
            Err(error) => {
                tracing::warn!(%error, "failed to announce this host's new addresses; retrying")
            }
        }
    }

    /// On the leader, performs the next automatic membership operation, if there is one.
    async fn reconcile_membership(&self) {
        if !self.is_leader() {
            return;
        }
        let Ok(_guard) = self.membership_lock.try_lock() else {
            return;
        };
        let consensus = self.replica.consensus();
        let Some(chore) = chore(&self.replica.state(), &consensus) else {
            return;
        };
        let me = Principal::Member {
            member: self.replica.me(),
        };
        let done = match chore.clone() {
            MembershipTask::Finish { retain, leaves } => self.finish(retain, leaves).await,
            MembershipTask::Close { done } => {
                let close = self
                    .replica
                    .member_request(Command::CloseMembership(CloseMembership { done }));
                self.write_as_leader(close).await
            }
            MembershipTask::AddLearner { member, raft_node } => {
                let change = Change::Add { member };
                self.run_change((me, None), change, member, Some(raft_node))
                    .await
            }
            MembershipTask::Promote { node, member } => {
                let change = Change::Promote { node };
                self.run_change((me, None), change, member, None).await
            }
            MembershipTask::UpdateAddress { member, raft_node } => {
                let raft = self.replica.member();
                let update_result = raft.set_node(member.0, raft_node, CHANGE_TIMEOUT).await;
                update_result.map(|()| Reply::Done).map_err(|error| {
                    tracing::warn!(%member, %error, "failed to apply a member's new address; retrying");
                    WriteError::OutcomeUnknown
                })
            }
        };
        match done {
            Ok(_) => tracing::info!(?chore, "updated the Raft membership"),
            Err(error) => {
                tracing::debug!(?chore, %error, "failed to update the Raft membership; retrying")
            }
        }
    }
}

/// Maintains the membership until `stop` changes. The leader performs the automatic changes, and
/// every member keeps its addresses and certificates up to date.
pub async fn maintain_membership(
    member_service: Arc<MemberService>,
    mut stop: watch::Receiver<bool>,
) {
    let mut last_failure: Option<(Instant, String)> = None;
    loop {
        member_service.reconcile_membership().await;
        member_service.announce_addresses().await;
        let is_backing_off = |(at, _): &(Instant, String)| at.elapsed() <= KEYS_RETRY_DELAY;
        if !last_failure.as_ref().is_some_and(is_backing_off) {
            let why = member_service.reconcile_keys().await.err();
            let why = why.map(|error| format!("{error:#}"));
            if let Some(why) = &why
                && last_failure
                    .as_ref()
                    .is_none_or(|(_, logged)| logged != why)
            {
                tracing::warn!(
                    why,
                    "failed to update this host's certificates and keys; retrying"
                );
            }
            last_failure = why.map(|why| (Instant::now(), why));
        }
        tokio::select! {
            _ = stop.changed() => return,
            // Poll, because a learner's replication progress produces no event.
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Rejects a change after which too few voters would be reachable for a quorum.
///
/// A Raft configuration takes effect before it is committed, so such a change could not even be
/// undone. The check passes if the group already lacks a quorum.
fn check_quorum_after(
    consensus: &ConsensusView,
    action: MembershipAction,
    member: MemberId,
) -> Result<(), Refusal> {
    let mut voters = consensus.voters.clone();
    let count_reachable = |voters: &BTreeSet<u64>| {
        voters
            .iter()
            .filter(|id| counts_for_quorum(consensus, **id))
            .count()
    };
    let had_quorum = count_reachable(&voters) >= majority(voters.len());
    match action {
        MembershipAction::Promote => voters.insert(member.0),
        MembershipAction::Demote | MembershipAction::Remove => voters.remove(&member.0),
    };
    let (reachable_voters, needed) = (count_reachable(&voters), majority(voters.len()));
    if reachable_voters >= needed || !had_quorum {
        return Ok(());
    }
    let voter_count = voters.len();
    Err(Refusal::WouldLoseQuorum {
        detail: format!(
            "only {reachable_voters} of {voter_count} voters would be reachable, and a quorum needs {needed}"
        ),
    })
}

/// Returns the automatic operation to perform next. Unfinished changes come first.
fn chore(state: &State, consensus: &ConsensusView) -> Option<MembershipTask> {
    if consensus.membership_changing {
        return state
            .head
            .membership
            .joint
            .then(|| finish_joint_change(state));
    }
    if let Some(change) = &state.head.membership.open_change {
        let done = took_effect(state, consensus, change);
        return Some(MembershipTask::Close { done });
    }
    let missing_from_raft = state
        .nodes
        .values()
        .find(|node| !consensus.nodes.contains_key(&node.member.0));
    if let Some(node) = missing_from_raft {
        return Some(MembershipTask::AddLearner {
            member: node.member,
            raft_node: raft_node_of(node),
        });
    }
    address_update(state, consensus).or_else(|| promotion(state, consensus))
}

fn address_update(state: &State, consensus: &ConsensusView) -> Option<MembershipTask> {
    let mut nodes = state.nodes.values();
    let moved = nodes.find(|node| {
        let raft_node = consensus.nodes.get(&node.member.0);
        raft_node.is_some_and(|raft_node| raft_node.peer_addr != node.peer)
    })?;
    Some(MembershipTask::UpdateAddress {
        member: moved.member,
        raft_node: raft_node_of(moved),
    })
}

/// Builds a node's entry in the Raft configuration. `RaftNode` is the Raft crate's `Node` type.
fn raft_node_of(node: &Node) -> RaftNode {
    RaftNode {
        name: node.name.to_string(),
        peer_addr: node.peer.clone(),
        key: node.key.map(|key| *key.as_bytes()),
    }
}

/// Builds the task that completes an interrupted change from its joint configuration.
fn finish_joint_change(state: &State) -> MembershipTask {
    let change = state.head.membership.open_change.as_ref();
    let leaves = change.and_then(|change| match change {
        Change::Demote { node } | Change::Remove { node, .. } => {
            state.nodes.get(node).map(|node| node.member)
        }
        Change::Promote { .. } | Change::Add { .. } => None,
    });
    MembershipTask::Finish {
        retain: !matches!(change, Some(Change::Remove { .. })),
        leaves,
    }
}

/// Whether the Raft configuration reflects `change`.
fn took_effect(state: &State, consensus: &ConsensusView, change: &Change) -> bool {
    let member = |node: &NodeName| state.nodes.get(node).map(|node| node.member.0);
    match change {
        Change::Add { member } => consensus.nodes.contains_key(&member.0),
        Change::Promote { node } => member(node).is_some_and(|id| consensus.voters.contains(&id)),
        Change::Demote { node } => member(node).is_some_and(|id| !consensus.voters.contains(&id)),
        Change::Remove { node, .. } => {
            member(node).is_some_and(|id| !consensus.nodes.contains_key(&id))
        }
    }
}

/// Picks a caught-up learner to promote, if there are enough to reach a larger odd number of
/// voters.
fn promotion(state: &State, consensus: &ConsensusView) -> Option<MembershipTask> {
    let is_promotable = |node: &&Node| {
        consensus.learners.contains(&node.member.0)
            && !state.head.membership.demoted.contains(&node.member)
            && consensus
                .replication
                .get(&node.member.0)
                .is_some_and(|entry| caught_up(entry, consensus.last_log))
    };
    let learners: Vec<_> = state.nodes.values().filter(is_promotable).collect();
    let voters = consensus.voters.len();
    if voters >= voter_target(voters + learners.len(), state.voters_max()) {
        return None;
    }
    let first = learners.into_iter().min_by_key(|node| node.member)?;
    Some(MembershipTask::Promote {
        node: first.name.clone(),
        member: first.member,
    })
}
