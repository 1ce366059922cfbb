//! Tests cluster formation and membership changes, and that any member accepts writes and serves
//! reads. Each test uses a `TestCluster`, whose real Raft members run in the test process and are
//! addressed by index.

use aegis_updates_api::member::{Consistency, Order};
use aegis_updates_cluster::state_machine::commands::{CloseMembership, Command};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::base::limits::QUORUM_ACK_AGE_MAX;
use aegis_updates_server::testing::{
    MembershipAction, MembershipService as _, StateService as _, StatusService as _, WriteError,
};

use super::support::{TestCluster, WAIT_TIMEOUT, admin_call, create_token, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_at_follower_is_readable_at_every_member() {
    let cluster = TestCluster::with_three_voters().await;
    let leader = cluster.leader();
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let written = cluster
        .write_at(follower, create_token("written-at-a-follower"))
        .await;
    assert!(matches!(written, Ok(Reply::Token { .. })), "{written:?}");
    for index in [leader, follower, other] {
        let reading = cluster.read_at(index, Consistency::Linearizable).await;
        let reading = reading.unwrap();
        assert_eq!(reading.stale_ms, None);
        assert!(reading.state.tokens.contains_key("written-at-a-follower"));
    }
    // The journal at the other follower must be an unbroken hash chain.
    let journal = cluster
        .member_service(other)
        .journal(Order::Oldest, None, 1_000)
        .await
        .unwrap();
    let journal: Vec<_> = journal.iter().map(|record| (**record).clone()).collect();
    assert!(!journal.is_empty());
    assert_eq!(
        aegis_updates_cluster::journal::record::first_break(
            aegis_updates_cluster::state_machine::state::JournalHead::default().chain,
            &journal
        ),
        None
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn third_member_adds_voters_and_leadership_transfers() {
    let mut cluster = TestCluster::new(2).await;
    // With two members, only the founder votes.
    let view = cluster.member_service(0).consensus();
    assert_eq!((view.voters.len(), view.learners.len()), (1, 1));
    cluster.join(3).await;
    cluster.wait_for_voters(3).await;
    let new_leader = (cluster.leader() + 1) % 3;
    let name = cluster.member_service(new_leader).identity().node;
    // The command is never sent. It only provides an administrator's identity.
    let actor = admin_call(create_token("x")).actor;
    // Send the request to the third member, which must forward it to the leader.
    let third_member = cluster.member_service((new_leader + 1) % 3);
    let result = third_member.transfer_leader(actor, None, name).await;
    assert_eq!(result, Ok(Reply::Done));
    eventually("the transfer target is the leader", async || {
        cluster.leader() == new_leader
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_name_can_be_reused() {
    let mut cluster = TestCluster::with_three_voters().await;
    let removed_index = (cluster.leader() + 1) % 3;
    let name = cluster.member_service(removed_index).identity().node;
    let actor = admin_call(create_token("x")).actor;
    let leader = cluster.member_service(cluster.leader());
    let removed = leader
        .change_member(actor, None, name.clone(), MembershipAction::Remove)
        .await;
    assert_eq!(removed, Ok(Reply::Done));
    let state = leader.read(Consistency::Linearizable).await.unwrap().state;
    assert!(!state.nodes.contains_key(&name));
    assert_eq!(state.head.membership.open_change, None);
    // Stop the removed member, and join a new host under its name.
    let old = cluster.members.remove(removed_index);
    let old_id = old.id();
    old.shutdown().await;
    let number = old_id.0.try_into().unwrap();
    let new_id = cluster.join_as(number, "the same name again").await;
    assert!(new_id > old_id, "a member id is never used twice");
    let leader = cluster.member_service(cluster.leader());
    let state = leader.read(Consistency::Linearizable).await.unwrap().state;
    assert_eq!(state.nodes[&name].member, new_id);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_is_checked_against_the_voters_after_the_promotion() {
    let cluster = TestCluster::new(2).await;
    let [voter, learner] = [0, 1].map(|index| cluster.member_service(index).identity().node);
    let check = |promoted| {
        let actor = admin_call(create_token("x")).actor;
        cluster
            .member_service(1)
            .check_removal(actor, voter.clone(), promoted)
    };
    eventually("the check passes with the promotion", async || {
        check(Some(learner.clone())).await == Ok(Reply::Unchanged)
    })
    .await;
    let refused = check(None).await;
    assert!(
        matches!(
            refused,
            Err(WriteError::Refused(Refusal::WouldLoseQuorum { .. }))
        ),
        "{refused:?}"
    );
    assert_eq!(cluster.member_service(0).consensus().voters.len(), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_only_command_is_not_forwarded() {
    let cluster = TestCluster::with_three_voters().await;
    let follower = (cluster.leader() + 1) % 3;
    let command = Command::CloseMembership(CloseMembership { done: true });
    let result = cluster.write_at(follower, command).await;
    assert_eq!(result, Err(WriteError::Refused(Refusal::NotTheLeader)));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_member_stays_learner_until_promoted() {
    let cluster = TestCluster::with_three_voters().await;
    let index = (cluster.leader() + 1) % 3;
    let name = cluster.member_service(index).identity().node;
    let member = cluster.members[index].id();
    let leader = cluster.member_service(cluster.leader());
    let actor = admin_call(create_token("x")).actor;
    let change = async |action| {
        leader
            .change_member(actor.clone(), None, name.clone(), action)
            .await
    };
    assert_eq!(change(MembershipAction::Demote).await, Ok(Reply::Done));
    // Wait longer than the interval at which the leader promotes eligible learners.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert!(leader.consensus().learners.contains(&member));
    assert_eq!(change(MembershipAction::Promote).await, Ok(Reply::Done));
    assert!(leader.consensus().voters.contains(&member));
    cluster.shutdown().await;
}

/// A membership change takes effect before it is committed. One that loses the quorum could not be
/// undone, so the leader must reject it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_change_that_loses_quorum_is_rejected() {
    for (count, action) in [
        (2, MembershipAction::Promote),
        (3, MembershipAction::Remove),
    ] {
        let mut cluster = TestCluster::new(count).await;
        cluster
            .wait_for_voters(if count == 2 { 1 } else { 3 })
            .await;
        let name = |index| cluster.member_service(index).identity().node;
        // With two members, promote the stopped one. With three, remove the follower that still
        // runs.
        let (stopped, changed) = (
            (cluster.leader() + 1) % count,
            (cluster.leader() + count - 1) % count,
        );
        let (stopped_name, changed) = (name(stopped), name(changed));
        let stopped = cluster.members.remove(stopped);
        let member = stopped.id().0;
        stopped.shutdown().await;
        let leader = cluster.member_service(cluster.leader());
        eventually("the leader sees the member as unreachable", async || {
            let progress = leader.replica().consensus().replication[&member];
            let contact_age = progress.last_contact_age;
            contact_age.is_none_or(|age| age > QUORUM_ACK_AGE_MAX.as_duration())
        })
        .await;
        let change = async |node, action| {
            let actor = admin_call(create_token("x")).actor;
            leader.change_member(actor, None, node, action).await
        };
        let result = change(changed, action).await;
        let is_rejected = matches!(
            result,
            Err(WriteError::Refused(Refusal::WouldLoseQuorum { .. }))
        );
        assert!(is_rejected, "{result:?}");
        // Removing the stopped member is safe, and the cluster still accepts writes.
        assert_eq!(
            change(stopped_name, MembershipAction::Remove).await,
            Ok(Reply::Done)
        );
        let written = cluster.write_at(0, create_token("after")).await;
        assert!(written.is_ok(), "{written:?}");
        cluster.shutdown().await;
    }
}

/// A joint-consensus change takes two log entries, and its initiator may stop between them.
///
/// The runtime has one thread. With more, Raft could commit the first entry while the test's thread
/// is preempted inside its single poll, and that poll would then propose the second entry too.
#[tokio::test]
async fn leader_finishes_abandoned_joint_change() {
    let cluster = TestCluster::with_three_voters().await;
    let leader = cluster.leader();
    let member_service = cluster.member_service(leader);
    // The members see the third voter before the leader releases its membership lock.
    eventually("the last promotion is closed", async || {
        let state = member_service.replica().state();
        !state.head.membership.is_changing()
    })
    .await;
    let mut change = Box::pin(
        member_service
            .replica()
            .member()
            .demote_all_others(WAIT_TIMEOUT),
    );
    // Poll the change only once, so that its second entry is never proposed.
    let polled = futures_util::poll!(&mut change);
    assert!(polled.is_pending(), "{polled:?}");
    eventually("the joint configuration is applied", async || {
        member_service.replica().state().head.membership.joint
    })
    .await;
    drop(change);
    // The members are promoted again automatically, because the log holds no operator's demotion.
    cluster.wait_for_voters(3).await;
    cluster.shutdown().await;
}
