//! Leadership transfers and membership changes, which the leader performs.
//!
//! A change has three steps: commit `OpenMembership`, change the Raft configuration, and commit
//! `CloseMembership`. The leader also makes changes automatically. It adds joined nodes as
//! learners, promotes them, and completes changes that a failed leader left open. It derives this
//! work from the current state each time, so a new leader needs no handover.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::base::limits::VOTERS_MAX;
use aegis_updates_core::base::numbers::majority;
use aegis_updates_core::fleet::node::Node;
use aegis_updates_core::state_machine::commands::cluster::open_membership;
use aegis_updates_core::state_machine::commands::{
    Change, CloseMembership, Command, OpenMembership,
};
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::{Reply, State};
use aegis_updates_raft::application::Node as Seat;
use aegis_updates_raft::member::{MembershipError, TransferError};
use aegis_updates_raft::view::ConsensusView;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::MemberService;
use crate::control::evidence::{caught_up, counts};
use crate::control::peers::wire::{self, Answer, Steer, SteerAnswer, SteerAsk};
use crate::control::reconciler::HANDOFF_TIMEOUT;
use crate::control::service::{Call, MembershipAct, Unavailable, WriteError};

/// How long to wait for a new configuration to commit. This does not include a learner catching up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Allows for one membership change and one leadership transfer.
pub(super) const STEER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request waits for another change to finish.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The delay after a failed key update, so that a cluster that has lost its CA key is not asked for
/// it constantly.
const KEYS_AGAIN: Duration = Duration::from_secs(5);

/// A membership operation that the leader performs automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Chore {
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
    Admit {
        member: MemberId,
        seat: Seat,
    },
    Promote {
        node: NodeName,
        member: MemberId,
    },
    /// Updates a member's address in the Raft configuration to match the cluster state.
    Reseat {
        member: MemberId,
        seat: Seat,
    },
}

impl MemberService {
    /// Runs a transfer or membership change on the leader, forwarding it if necessary.
    pub(super) async fn steer_anywhere(&self, ask: SteerAsk) -> Result<Reply, WriteError> {
        self.ask_leader(
            wire::STEER,
            &ask,
            || Box::pin(self.steer(&ask)),
            STEER_TIMEOUT,
        )
        .await?
    }

    /// Runs a transfer or membership change if this member is the leader.
    pub async fn steer(&self, ask: &SteerAsk) -> SteerAnswer {
        if !self.leads() {
            return Answer::NotLeader;
        }
        let done = async {
            match &ask.act {
                Steer::Transfer { to } => self.transfer(to).await,
                Steer::Change { node, act } => self.change(ask, node, *act).await,
            }
        };
        // If the quorum is lost, the next leader closes any change that was opened.
        tokio::select! {
            answer = done => answer,
            () = self.patience() => Answer::Known(Err(WriteError::OutcomeUnknown)),
        }
    }

    async fn transfer(&self, to: &NodeName) -> SteerAnswer {
        let target = match self.replica.state().node(to) {
            Ok(node) => node.member,
            Err(refusal) => return Answer::Known(Err(WriteError::Refused(refusal))),
        };
        if target == self.replica.me() {
            return Answer::Known(Ok(Reply::Unchanged));
        }
        let member = self.replica.member();
        let moved = member.transfer_leader(target.0, HANDOFF_TIMEOUT).await;
        Answer::Known(match moved {
            Ok(_) => Ok(Reply::Done),
            Err(TransferError::NotLeader) => return Answer::NotLeader,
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

    async fn change(&self, ask: &SteerAsk, node: &NodeName, act: MembershipAct) -> SteerAnswer {
        let member = match self.replica.state().node(node) {
            Ok(node) => node.member,
            Err(refusal) => return Answer::Known(Err(WriteError::Refused(refusal))),
        };
        // A leader cannot demote or remove itself. After the transfer, the caller retries on the
        // new leader.
        if member == self.replica.me() && act != MembershipAct::Promote {
            return if self.hand_over_to_any().await {
                Answer::NotLeader
            } else {
                Answer::Known(Err(WriteError::Refused(Refusal::WouldLoseQuorum {
                    detail: "this member is the leader, and no other voter can take over"
                        .to_owned(),
                })))
            };
        }
        let change = match act {
            MembershipAct::Promote => Change::Promote { node: node.clone() },
            MembershipAct::Demote => Change::Demote { node: node.clone() },
            MembershipAct::Remove => Change::Remove {
                node: node.clone(),
                // The leader overwrites this from its health samples when it proposes the command.
                reachable: false,
            },
        };
        // Automatic changes such as promotions finish quickly, so wait briefly instead of rejecting
        // the request.
        let Ok(_one) = timeout(TURN_TIMEOUT, self.changing.lock()).await else {
            return Answer::Known(Err(WriteError::Refused(Refusal::MembershipChanging)));
        };
        // If the state machine would reject the change, propose it anyway, so that its rejection
        // takes precedence over the quorum check.
        if open_membership::check(&self.replica.state(), &change).is_ok()
            && let Err(refusal) = leaves_quorum(&self.replica.consensus(), act, member)
        {
            return Answer::Known(Err(WriteError::Refused(refusal)));
        }
        let by = (ask.actor.clone(), ask.reason.clone());
        Answer::Known(self.announced(by, change, member, None).await)
    }

    /// Transfers leadership to the most up-to-date other voter, and returns whether that succeeded.
    async fn hand_over_to_any(&self) -> bool {
        let view = self.replica.consensus();
        let targets = view
            .replication
            .iter()
            .filter(|(id, known)| view.voters.contains(id) && caught_up(known, view.last_log))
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
    async fn announced(
        &self,
        (actor, reason): (Principal, Option<String>),
        change: Change,
        member: MemberId,
        seat: Option<Seat>,
    ) -> Result<Reply, WriteError> {
        let open = Call {
            actor,
            reason,
            request: None,
            command: Command::OpenMembership(OpenMembership {
                change: change.clone(),
            }),
        };
        self.put(open).await?;
        let raft = self.replica.member();
        let done = match (&change, seat) {
            (Change::Add { .. }, Some(seat)) => {
                raft.add_learner(member.0, seat, CHANGE_TIMEOUT).await
            }
            (Change::Promote { .. }, _) => raft.promote(member.0, CHANGE_TIMEOUT).await,
            (Change::Demote { .. }, _) => raft.demote(member.0, CHANGE_TIMEOUT).await,
            (Change::Remove { .. }, _) => raft.remove(member.0, CHANGE_TIMEOUT).await,
            (Change::Add { .. }, None) => Ok(()),
        };
        let ended = match done {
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
            .own(Command::CloseMembership(CloseMembership { done: ended }));
        let reply = self.put(close).await?;
        match done {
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
            self.hand_over_to_any().await;
            return Err(Unavailable::NoLeader.into());
        }
        let member = self.replica.member();
        match member.finish(retain, CHANGE_TIMEOUT).await {
            Ok(()) => Ok(Reply::Done),
            Err(error) => {
                tracing::warn!(%error, "failed to complete an interrupted membership change");
                Err(WriteError::OutcomeUnknown)
            }
        }
    }

    /// Writes on this member as the leader, without forwarding or retrying.
    pub(super) async fn put(&self, call: Call) -> Result<Reply, WriteError> {
        let deadline = Instant::now() + self.replica.timeouts().write;
        let written = self.replica.write_here(&call, deadline).await?;
        Ok(written.reply)
    }

    /// Proposes this host's configured addresses if they differ from those in the cluster state.
    async fn tell_addresses(&self) {
        let Some(now) = self.local_host.addresses() else {
            return;
        };
        let state = self.replica.state();
        let known = state.nodes.get(&now.node);
        let moved = known.filter(|node| {
            let known = (&node.address, &node.api, &node.peer);
            node.member == self.replica.me() && known != (&now.address, &now.api, &now.peer)
        });
        if moved.is_none() {
            return;
        }
        let told = self
            .replica
            .submit(self.replica.own(Command::MoveNode(now)));
        match told.await {
            Ok(_) => tracing::info!("announced this host's new addresses to the cluster"),
            Err(error) => {
                tracing::warn!(%error, "failed to announce this host's new addresses; retrying")
            }
        }
    }

    /// On the leader, performs the next automatic membership operation, if there is one.
    async fn tidy(&self) {
        if !self.leads() {
            return;
        }
        let Ok(_one) = self.changing.try_lock() else {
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
            Chore::Finish { retain, leaves } => self.finish(retain, leaves).await,
            Chore::Close { done } => {
                let close = self
                    .replica
                    .own(Command::CloseMembership(CloseMembership { done }));
                self.put(close).await
            }
            Chore::Admit { member, seat } => {
                let change = Change::Add { member };
                self.announced((me, None), change, member, Some(seat)).await
            }
            Chore::Promote { node, member } => {
                let change = Change::Promote { node };
                self.announced((me, None), change, member, None).await
            }
            Chore::Reseat { member, seat } => {
                let raft = self.replica.member();
                let moved = raft.set_node(member.0, seat, CHANGE_TIMEOUT).await;
                moved.map(|()| Reply::Done).map_err(|error| {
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
pub async fn keep(member_service: Arc<MemberService>, mut stop: watch::Receiver<bool>) {
    let mut in_vain: Option<(Instant, String)> = None;
    loop {
        member_service.tidy().await;
        member_service.tell_addresses().await;
        let is_resting = |(at, _): &(Instant, String)| at.elapsed() <= KEYS_AGAIN;
        if !in_vain.as_ref().is_some_and(is_resting) {
            let why = member_service.follow_ca().await.err();
            if let Some(why) = &why
                && in_vain.as_ref().is_none_or(|(_, said)| said != why)
            {
                tracing::warn!(
                    why,
                    "failed to update this host's certificates and keys; retrying"
                );
            }
            in_vain = why.map(|why| (Instant::now(), why));
        }
        tokio::select! {
            _ = stop.changed() => return,
            // Poll, because a learner's replication progress produces no event.
            () = sleep(LOOK_EVERY) => {}
        }
    }
}

/// Rejects a change after which too few voters would be reachable for a quorum.
///
/// A Raft configuration takes effect before it is committed, so such a change could not even be
/// undone. The check passes if the group already lacks a quorum.
fn leaves_quorum(
    consensus: &ConsensusView,
    act: MembershipAct,
    member: MemberId,
) -> Result<(), Refusal> {
    let mut voters = consensus.voters.clone();
    let counted =
        |voters: &BTreeSet<u64>| voters.iter().filter(|id| counts(consensus, **id)).count();
    let had = counted(&voters) >= majority(voters.len());
    match act {
        MembershipAct::Promote => voters.insert(member.0),
        MembershipAct::Demote | MembershipAct::Remove => voters.remove(&member.0),
    };
    let (has, wants) = (counted(&voters), majority(voters.len()));
    if has >= wants || !had {
        return Ok(());
    }
    let of = voters.len();
    Err(Refusal::WouldLoseQuorum {
        detail: format!("only {has} of {of} voters would be reachable, and a quorum needs {wants}"),
    })
}

/// Returns the automatic operation to perform next. Unfinished changes come first.
fn chore(state: &State, consensus: &ConsensusView) -> Option<Chore> {
    if consensus.membership_changing {
        return state.head.membership.joint.then(|| half_done(state));
    }
    if let Some(change) = &state.head.membership.opened {
        let done = came_to_pass(state, consensus, change);
        return Some(Chore::Close { done });
    }
    let outside = state
        .nodes
        .values()
        .find(|node| !consensus.nodes.contains_key(&node.member.0));
    if let Some(node) = outside {
        return Some(Chore::Admit {
            member: node.member,
            seat: seat_of(node),
        });
    }
    reseating(state, consensus).or_else(|| promotion(state, consensus))
}

fn reseating(state: &State, consensus: &ConsensusView) -> Option<Chore> {
    let mut nodes = state.nodes.values();
    let moved = nodes.find(|node| {
        let seat = consensus.nodes.get(&node.member.0);
        seat.is_some_and(|seat| seat.peer_addr != node.peer)
    })?;
    Some(Chore::Reseat {
        member: moved.member,
        seat: seat_of(moved),
    })
}

fn seat_of(node: &Node) -> Seat {
    Seat {
        name: node.name.to_string(),
        peer_addr: node.peer.clone(),
        key: node.key.map(|key| *key.as_bytes()),
    }
}

fn half_done(state: &State) -> Chore {
    let change = state.head.membership.opened.as_ref();
    let leaves = change.and_then(|change| match change {
        Change::Demote { node } | Change::Remove { node, .. } => {
            state.nodes.get(node).map(|node| node.member)
        }
        Change::Promote { .. } | Change::Add { .. } => None,
    });
    Chore::Finish {
        retain: !matches!(change, Some(Change::Remove { .. })),
        leaves,
    }
}

fn came_to_pass(state: &State, consensus: &ConsensusView, change: &Change) -> bool {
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
fn promotion(state: &State, consensus: &ConsensusView) -> Option<Chore> {
    let ready = |node: &&Node| {
        consensus.learners.contains(&node.member.0)
            && !state.head.membership.demoted.contains(&node.member)
            && consensus
                .replication
                .get(&node.member.0)
                .is_some_and(|known| caught_up(known, consensus.last_log))
    };
    let learners: Vec<_> = state.nodes.values().filter(ready).collect();
    let settings = state.head.cluster.as_ref().map(|known| &known.settings);
    let limit = settings.map_or(VOTERS_MAX, |settings| settings.voters_max);
    let voters = consensus.voters.len();
    if voters >= odd_below(limit.min(voters + learners.len())) {
        return None;
    }
    let first = learners.into_iter().min_by_key(|node| node.member)?;
    Some(Chore::Promote {
        node: first.name.clone(),
        member: first.member,
    })
}

/// Returns the largest odd number up to `count`, or 0. An even number of voters adds a member that
/// can fail without tolerating more failures.
const fn odd_below(count: usize) -> usize {
    if count.is_multiple_of(2) {
        count.saturating_sub(1)
    } else {
        count
    }
}

#[cfg(test)]
mod tests {
    use super::odd_below;

    #[test]
    fn two_members_are_one_voter_and_four_are_three() {
        assert_eq!([0, 1, 2, 3, 4, 5, 6].map(odd_below), [0, 1, 1, 3, 3, 5, 5]);
    }
}
