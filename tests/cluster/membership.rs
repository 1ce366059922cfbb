//! Tests cluster formation and membership changes, and that any member accepts writes and serves
//! reads.

use aegis_updates_api::member::{Consistency, Order};
use aegis_updates_core::base::limits::QUORUM_ACK_AGE_MAX;
use aegis_updates_core::state_machine::commands::{CloseMembership, Command};
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_server::control::service::{
    MembershipAction, MembershipService as _, StateService as _, StatusService as _, WriteError,
};

use super::support::{Group, WAIT_TIMEOUT, admin_call, create_token, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_at_follower_is_readable_at_every_member() {
    let group = Group::of(3).await;
    group.all_vote(3).await;
    let leader = group.leader();
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let written = group
        .write_at(one, create_token("written-at-a-follower"))
        .await;
    assert!(matches!(written, Ok(Reply::Token { .. })), "{written:?}");
    for at in [leader, one, other] {
        let reading = group
            .member_service(at)
            .read(Consistency::Linearizable)
            .await;
        let reading = reading.unwrap();
        assert_eq!(reading.stale_ms, None);
        assert!(reading.state.tokens.contains_key("written-at-a-follower"));
    }
    let journal = group
        .member_service(other)
        .journal(Order::Oldest, None, 1_000)
        .await
        .unwrap();
    let journal: Vec<_> = journal.iter().map(|record| (**record).clone()).collect();
    assert!(!journal.is_empty());
    assert_eq!(
        aegis_updates_core::journal::record::first_break(
            aegis_updates_core::state_machine::state::JournalHead::default().chain,
            &journal
        ),
        None
    );
    group.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn third_member_adds_voters_and_leadership_transfers() {
    let mut group = Group::of(2).await;
    let seen = group.member_service(0).consensus();
    assert_eq!((seen.voters.len(), seen.learners.len()), (1, 1));
    group.join(3).await;
    group.all_vote(3).await;
    let to = (group.leader() + 1) % 3;
    let name = group.member_service(to).identity().node;
    let actor = admin_call(create_token("x")).actor;
    // Send the request to the third member, which must forward it to the leader.
    let third_member = group.member_service((to + 1) % 3);
    let moved = third_member.transfer_leader(actor, None, name).await;
    assert_eq!(moved, Ok(Reply::Done));
    eventually("the transfer target is the leader", async || {
        group.leader() == to
    })
    .await;
    group.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_name_can_be_reused() {
    let mut group = Group::of(3).await;
    group.all_vote(3).await;
    let gone = (group.leader() + 1) % 3;
    let name = group.member_service(gone).identity().node;
    let actor = admin_call(create_token("x")).actor;
    let leader = group.member_service(group.leader());
    let removed = leader
        .change_member(actor, None, name.clone(), MembershipAction::Remove)
        .await;
    assert_eq!(removed, Ok(Reply::Done));
    let state = leader.read(Consistency::Linearizable).await.unwrap().state;
    assert!(!state.nodes.contains_key(&name));
    assert_eq!(state.head.membership.opened, None);
    let old = group.members.remove(gone);
    let old_id = old.id();
    old.end().await;
    let number = old_id.0.try_into().unwrap();
    let new_id = group.join_as(number, "the same name again").await;
    assert!(new_id > old_id, "a member id is never used twice");
    let leader = group.member_service(group.leader());
    let state = leader.read(Consistency::Linearizable).await.unwrap().state;
    assert_eq!(state.nodes[&name].member, new_id);
    group.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_only_command_is_not_forwarded() {
    let group = Group::of(3).await;
    group.all_vote(3).await;
    let follower = (group.leader() + 1) % 3;
    let command = Command::CloseMembership(CloseMembership { done: true });
    let refused = group.write_at(follower, command).await;
    assert_eq!(refused, Err(WriteError::Refused(Refusal::NotTheLeader)));
    group.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_member_stays_learner_until_promoted() {
    let group = Group::of(3).await;
    group.all_vote(3).await;
    let at = (group.leader() + 1) % 3;
    let name = group.member_service(at).identity().node;
    let member = group.members[at].id();
    let leader = group.member_service(group.leader());
    let actor = admin_call(create_token("x")).actor;
    let change = async |act| {
        leader
            .change_member(actor.clone(), None, name.clone(), act)
            .await
    };
    assert_eq!(change(MembershipAction::Demote).await, Ok(Reply::Done));
    // Wait longer than the interval at which the leader promotes eligible learners.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert!(leader.consensus().learners.contains(&member));
    assert_eq!(change(MembershipAction::Promote).await, Ok(Reply::Done));
    assert!(leader.consensus().voters.contains(&member));
    group.end().await;
}

/// A membership change takes effect before it is committed. One that loses the quorum could not be
/// undone, so the leader must reject it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_change_that_loses_quorum_is_rejected() {
    for (count, act) in [
        (2, MembershipAction::Promote),
        (3, MembershipAction::Remove),
    ] {
        let mut group = Group::of(count).await;
        group.all_vote(if count == 2 { 1 } else { 3 }).await;
        let name = |at| group.member_service(at).identity().node;
        // With two members, promote the stopped one. With three, remove the follower that still
        // runs.
        let (away, changed) = (
            (group.leader() + 1) % count,
            (group.leader() + count - 1) % count,
        );
        let (lost, changed) = (name(away), name(changed));
        let away = group.members.remove(away);
        let member = away.id().0;
        away.end().await;
        let leader = group.member_service(group.leader());
        eventually("the leader sees the member as unreachable", async || {
            let known = leader.replica().consensus().replication[&member];
            let contact_age = known.last_contact_age;
            contact_age.is_none_or(|age| age > QUORUM_ACK_AGE_MAX.as_duration())
        })
        .await;
        let change = async |node, act| {
            let actor = admin_call(create_token("x")).actor;
            leader.change_member(actor, None, node, act).await
        };
        let refused = change(changed, act).await;
        let expected = matches!(
            refused,
            Err(WriteError::Refused(Refusal::WouldLoseQuorum { .. }))
        );
        assert!(expected, "{refused:?}");
        assert_eq!(
            change(lost, MembershipAction::Remove).await,
            Ok(Reply::Done)
        );
        let written = group.write_at(0, create_token("after")).await;
        assert!(written.is_ok(), "{written:?}");
        group.end().await;
    }
}

/// A joint-consensus change takes two log entries, and its initiator may stop between them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_finishes_abandoned_joint_change() {
    let group = Group::of(3).await;
    group.all_vote(3).await;
    let leader = group.leader();
    let at = (leader + 1) % 3;
    let member = group.members[at].id();
    let member_service = group.member_service(leader);
    let mut change = Box::pin(
        member_service
            .replica()
            .member()
            .demote(member.0, WAIT_TIMEOUT),
    );
    // Poll the change only once, so that its second entry is never proposed.
    assert!(futures_util::poll!(&mut change).is_pending());
    eventually("the first half is applied", async || {
        member_service.replica().state().head.membership.joint
    })
    .await;
    drop(change);
    // The member is promoted again automatically, because the log holds no operator's demotion.
    group.all_vote(3).await;
    group.end().await;
}
