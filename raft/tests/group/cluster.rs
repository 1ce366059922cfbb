//! Tests small in-process Raft clusters over mutual TLS: replication, linearizable reads, member
//! failures, leadership transfer, Raft snapshots, membership changes and idle-time tracking.
//!
//! `TestCluster::form` starts members 1 to N with member 1 (`hosts[0]`) as the leader. They run a
//! key-value application that stores `put(key, value)` as `=value` and adds a row to its journal.
//! An *opening* entry is the application's first entry of a term.

use std::time::Duration;

use aegis_updates_raft::application::{EntryKind, Payload};
use aegis_updates_raft::member::{
    MembershipError, RaftSnapshotPolicy, TransferError, Unavailable, WriteError,
};
use aegis_updates_raft::network::MessageKind;
use aegis_updates_raft::view::Role;

use crate::network::FaultInjector;
use crate::support;
use crate::support::{
    LONG_TIMEOUT, TestCluster, add_learner, assert_converged, assert_returns_by, eventually, put,
    wait_until_leader,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_was_away_catches_up() {
    let mut cluster = TestCluster::with_long_leases();
    let mut hosts = cluster.form(3).await;
    put(&hosts[0], "a", "1").await.unwrap();
    let stopped = hosts.pop().unwrap();
    stopped.member.shutdown().await;
    for value in 0..50 {
        put(&hosts[0], "a", &value.to_string()).await.unwrap();
    }
    let restarted = cluster.start(3).await;
    assert_converged(&[&hosts[0], &hosts[1], &restarted]).await;
    assert_eq!(
        restarted.app.rows().get(b"a".as_slice()),
        Some(&b"=49".to_vec())
    );
    assert!(
        hosts
            .iter()
            .all(|host| host.fatal_errors.lock().unwrap().is_empty())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn application_receives_the_leader_and_every_entry_kind() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(2).await;
    let opening = Payload::opening(b"open=1".to_vec());
    hosts[0]
        .member
        .propose(opening, LONG_TIMEOUT)
        .await
        .unwrap();
    let reply = put(&hosts[0], "a", "1").await.unwrap();
    assert_converged(&[&hosts[0], &hosts[1]]).await;

    let applied_entries = hosts[1].app.0.lock().unwrap().applied_entries.clone();
    let indexes: Vec<u64> = applied_entries.iter().map(|entry| entry.index).collect();
    assert_eq!(indexes, (0..=reply.index).collect::<Vec<_>>());
    let blank_entry = applied_entries
        .iter()
        .find(|entry| entry.kind == EntryKind::FirstOfTerm)
        .unwrap();
    assert_eq!((blank_entry.term, blank_entry.leader), (reply.term, 1));
    assert!(
        applied_entries
            .iter()
            .any(|entry| entry.kind == EntryKind::Normal { opening: true })
    );
    let voters: Vec<_> = applied_entries
        .iter()
        .filter_map(|entry| match &entry.kind {
            EntryKind::Membership(membership) => Some(membership.voter_ids()),
            _ => None,
        })
        .collect();
    assert_eq!(voters.last().unwrap(), &[1, 2].into());
    let normal = applied_entries.last().unwrap();
    assert_eq!(
        (normal.term, normal.leader, &normal.kind),
        (reply.term, 1, &EntryKind::Normal { opening: false })
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_handed_over() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(3).await;
    put(&hosts[0], "a", "1").await.unwrap();
    let old_term = hosts[0].member.view().term;
    let term = hosts[0]
        .member
        .transfer_leader(2, LONG_TIMEOUT)
        .await
        .unwrap();
    assert!(term > old_term);
    wait_until_leader(&hosts[1]).await;
    put(&hosts[1], "a", "2").await.unwrap();

    // The old leader rejects writes and transfers, and the new one rejects writes for the old term.
    let result = put(&hosts[0], "a", "3").await;
    let not_written = WriteError::NotWritten(Unavailable::NoLeader);
    assert_eq!(result, Err(not_written.clone()));
    let stale = hosts[1]
        .member
        .propose_in_term(old_term, support::payload("a", "4"), LONG_TIMEOUT)
        .await;
    assert_eq!(stale, Err(not_written));
    let second_transfer = hosts[0].member.transfer_leader(3, LONG_TIMEOUT).await;
    assert_eq!(second_transfer, Err(TransferError::NotLeader));
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_handed_to_a_member_that_is_down() {
    let mut cluster = TestCluster::with_long_leases();
    let mut hosts = cluster.form(3).await;
    hosts.pop().unwrap().member.shutdown().await;
    put(&hosts[0], "a", "1").await.unwrap();
    let result = hosts[0]
        .member
        .transfer_leader(3, Duration::from_secs(1))
        .await;
    assert!(
        matches!(result, Err(TransferError::TargetNotReady(_))),
        "{result:?}"
    );
    assert_eq!(hosts[0].member.view().role, Role::Leader);
    put(&hosts[0], "a", "2").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_shuts_down_hands_over_first() {
    let mut cluster = TestCluster::with_long_leases();
    let mut hosts = cluster.form(3).await;
    put(&hosts[0], "a", "1").await.unwrap();
    let term = hosts[0].member.view().term;
    hosts.remove(0).member.shutdown().await;
    // The transfer completes before the old leader stops, so no election timeout is needed.
    eventually("another member is the leader", || {
        hosts
            .iter()
            .any(|host| host.member.view().role == Role::Leader)
    })
    .await;
    let terms = hosts.iter().map(|host| host.member.view().term);
    assert_eq!(terms.max(), Some(term + 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_are_linearizable_at_any_member() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(3).await;
    for value in 0..20 {
        let reply = put(&hosts[0], "a", &value.to_string()).await.unwrap();
        for host in &hosts {
            let index = host.member.read_index(LONG_TIMEOUT).await.unwrap();
            assert!(index >= reply.index);
            let stored_value = host.app.rows().get(b"a".as_slice()).cloned();
            assert_eq!(stored_value, Some(format!("={value}").into_bytes()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_fail_in_time_without_a_quorum() {
    let mut cluster = TestCluster::new();
    let mut hosts = cluster.form(3).await;
    put(&hosts[0], "a", "1").await.unwrap();
    for host in hosts.drain(1..) {
        host.member.shutdown().await;
    }
    let leader = &hosts[0];
    // The leader may not have noticed the lost quorum yet, so the outcome can be unknown. The write
    // must still return within its timeout.
    let limit = Duration::from_secs(2);
    let first_write = leader.member.propose(support::payload("a", "2"), limit);
    let first_write = assert_returns_by(limit, first_write).await;
    let quorum_lost = WriteError::NotWritten(Unavailable::QuorumLost);
    assert!(
        [Err(WriteError::OutcomeUnknown), Err(quorum_lost.clone())].contains(&first_write),
        "{first_write:?}"
    );

    // Once the lease has expired, writes are rejected outright, and so are reads.
    eventually("the leader's lease ends", || {
        leader
            .member
            .view()
            .quorum_ack_age
            .is_none_or(|age| age > Duration::from_secs(2))
    })
    .await;
    assert_eq!(put(leader, "a", "3").await, Err(quorum_lost));
    let read = leader.member.read_index(Duration::from_secs(3)).await;
    assert!(
        matches!(read, Err(Unavailable::QuorumLost | Unavailable::NoLeader)),
        "{read:?}"
    );
    assert_eq!(
        leader.app.rows().get(b"a".as_slice()),
        Some(&b"=1".to_vec())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_learner_installs_a_snapshot_and_survives_a_restart() {
    let mut cluster = TestCluster::with_long_leases();
    cluster.snapshots = RaftSnapshotPolicy {
        entries: 50,
        log_bytes: u64::MAX,
        keep: 16,
    };
    let hosts = cluster.form(1).await;
    // Write enough entries for the leader to build snapshots and purge its log.
    for value in 0..300 {
        put(&hosts[0], &format!("k{}", value % 40), &value.to_string())
            .await
            .unwrap();
    }
    let snapshot_dir = cluster.store_dir(1).join("images");
    eventually(
        "a snapshot is built and older ones are removed",
        || matches!(support::files_in(&snapshot_dir).as_slice(), [one] if one.ends_with(".image")),
    )
    .await;

    // A new learner can now catch up only by installing a snapshot.
    let learner = cluster.start(2).await;
    add_learner(&hosts[0], &learner).await;
    assert_converged(&[&hosts[0], &learner]).await;
    let first_applied = learner
        .app
        .0
        .lock()
        .unwrap()
        .applied_entries
        .first()
        .unwrap()
        .index;
    assert!(
        first_applied > 200,
        "the learner applied entries from {first_applied} instead of installing a snapshot"
    );
    // Journal keys are eight bytes long, so this range covers all of them. `false` reads forwards.
    let journal_rows = |host: &support::Host| {
        host.member
            .journal(&[], &[0xff; 9], usize::MAX, false)
            .unwrap()
    };
    assert_eq!(journal_rows(&learner), journal_rows(&hosts[0]));
    assert_eq!(journal_rows(&learner).len(), 300);

    // The installed state survives a restart.
    let rows = learner.app.rows();
    learner.member.shutdown().await;
    let learner = cluster.start(2).await;
    assert_eq!(learner.app.rows(), rows);
    put(&hosts[0], "k0", "last").await.unwrap();
    assert_converged(&[&hosts[0], &learner]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_restores_the_applied_state() {
    let mut cluster = TestCluster::with_long_leases();
    let mut hosts = cluster.form(1).await;
    for value in 0..20 {
        put(&hosts[0], &value.to_string(), "x").await.unwrap();
    }
    let original = hosts.pop().unwrap();
    let rows = original.app.rows();
    let applied = original.member.view().last_applied.unwrap();
    original.member.shutdown().await;
    let restarted = cluster.start(1).await;
    assert_eq!(restarted.app.rows(), rows);
    wait_until_leader(&restarted).await;
    put(&restarted, "more", "y").await.unwrap();
    // The state and `last_applied` are written atomically, so no entry is applied twice.
    let first_applied = restarted.app.0.lock().unwrap().applied_entries[0].index;
    assert_eq!(first_applied, applied + 1);
    // Read the last journal row: limit 1, backwards.
    let last_rows = restarted.member.journal(&[], &[0xff; 9], 1, true).unwrap();
    assert_eq!(last_rows.first().unwrap().1, b"more=y");
}

/// A new leader has not committed its first membership yet. That interval is as short as one disk sync, so the
/// test tries several clusters.
#[tokio::test(flavor = "multi_thread")]
async fn new_leader_accepts_a_membership_change_at_once() {
    for _ in 0..10 {
        let mut cluster = TestCluster::with_long_leases();
        let first = cluster.start(1).await;
        let second = cluster.start(2).await;
        let mut progress = first.member.watch();
        let add = async {
            let elected = progress.wait_for(|it| it.role == Role::Leader);
            elected.await.map(drop).unwrap();
            add_learner(&first, &second).await;
        };
        let init = first.member.init(support::node(1, &first.address));
        tokio::join!(init, add).0.unwrap();
        assert_eq!(first.member.view().learners, [2].into());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_changes_one_at_a_time() {
    let mut cluster = TestCluster::with_long_leases();
    let faults = FaultInjector::install(&mut cluster);
    let hosts = cluster.form(3).await;
    let leader = &hosts[0].member;
    let follower_result = hosts[1].member.demote(3, LONG_TIMEOUT).await;
    assert_eq!(follower_result, Err(MembershipError::NotLeader));
    // The first change begins in its first poll, and cannot commit until the second has returned.
    faults.allow(|_, _, kind| kind != MessageKind::Append);
    let second = async {
        let result = leader.demote(2, LONG_TIMEOUT).await;
        faults.set(None);
        result
    };
    let (first, second) = tokio::join!(biased; leader.demote(3, LONG_TIMEOUT), second);
    assert_eq!((first, second), (Ok(()), Err(MembershipError::InProgress)));
    let view = leader.view();
    assert_eq!((view.voters, view.learners), ([1, 2].into(), [3].into()));
    assert!(!view.membership_changing);
    // The leader cannot remove itself.
    assert!(matches!(
        leader.remove(1, LONG_TIMEOUT).await,
        Err(MembershipError::Refused(_))
    ));
    leader.promote(3, LONG_TIMEOUT).await.unwrap();
    assert_eq!(leader.view().voters, [1, 2, 3].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_since_ignores_blank_entries_and_survives_restarts() {
    let mut cluster = TestCluster::with_long_leases();
    let mut hosts = cluster.form(1).await;
    let reply = put(&hosts[0], "a", "1").await.unwrap();
    let host = hosts.pop().unwrap();
    assert_eq!(host.member.idle_since().unwrap().index, reply.index);
    let opening = host
        .member
        .propose(Payload::opening(b"open=1".to_vec()), LONG_TIMEOUT)
        .await
        .unwrap();
    // An applied opening entry counts, because it has reported the idle time before it.
    let opening_append = host.member.idle_since().unwrap();
    assert_eq!(opening_append.index, opening.index);

    host.member.shutdown().await;
    let restarted = cluster.start(1).await;
    // The new term's blank entry does not count.
    wait_until_leader(&restarted).await;
    assert_eq!(
        restarted.member.idle_since().as_ref(),
        Some(&opening_append)
    );

    restarted.member.shutdown().await;
    let restarted_again = cluster.start(1).await;
    wait_until_leader(&restarted_again).await;
    assert_eq!(
        restarted_again.member.idle_since().as_ref(),
        Some(&opening_append)
    );
    // The evidence is the opening entry and the elections after the two restarts.
    let evidence = restarted_again.member.quorum_evidence();
    assert_eq!(
        evidence.len(),
        3,
        "expected the opening entry and two elections: {evidence:?}"
    );
    assert!(evidence.is_sorted_by_key(|append| append.index));
}

#[tokio::test(flavor = "multi_thread")]
async fn application_panic_is_fatal() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(1).await;
    let result = put(&hosts[0], "panic", "1").await;
    assert_eq!(result, Err(WriteError::OutcomeUnknown));
    eventually("the fatal hook is called", || {
        !hosts[0].fatal_errors.lock().unwrap().is_empty()
    })
    .await;
    let reasons = hosts[0].fatal_errors.lock().unwrap().clone();
    assert!(reasons[0].contains("panicked"), "{reasons:?}");
    assert!(put(&hosts[0], "a", "1").await.is_err());
}

/// Stopping the core stands in for a panic, after which the last metrics still look healthy.
#[tokio::test]
async fn unexpected_core_stop_is_fatal() {
    let mut cluster = TestCluster::new();
    let host = cluster.start(1).await;
    assert!(host.member.stop_core().await);
    let reasons = || host.fatal_errors.lock().unwrap().clone();
    eventually("the stop is reported", || !reasons().is_empty()).await;
    assert_eq!(reasons(), ["the Raft core stopped unexpectedly"]);
    assert!(!host.member.view().running);
    host.member.shutdown().await;
}
