//! Tests members 2 and 3 forming a quorum from old copies while member 1 cannot object.

use std::sync::Arc;

use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::network::MessageKind;
use aegis_updates_raft::store::{Presence, Store};
use aegis_updates_raft::view::Participation;

use crate::network::FaultInjector;
use crate::restored::{
    copy_of, put_via_leader, restore_and_start, shut_down, wait_for_participation,
};
use crate::support::{Host, LONG_TIMEOUT, TestCluster, add_learner, eventually, identity, put};

/// Returns three voters and a learner that only member 1 knows. Members 2 and 3 are cut off from
/// the others, and have replaced an acknowledged write with their own.
async fn fork(cluster: &mut TestCluster) -> ([Host; 4], Arc<FaultInjector>) {
    let filter = FaultInjector::install(cluster);
    let [first, second, third] = cluster.form_converged().await;
    // Without this, one copy could hold a newer report of the other member than that member's copy.
    filter.allow(|_, _, kind| kind != MessageKind::Report);
    let backups = [2, 3].map(|id| copy_of(&cluster.store_dir(id)));
    filter.set(None);
    let learner = cluster.start(4).await;
    add_learner(&first, &learner).await;
    put_via_leader(&[&first], "admin", "revoked").await;
    filter.allow(|from, to, _| matches!((from, to), (2, 3) | (3, 2)));
    shut_down(&[&second, &third]).await;
    let second = restore_and_start(cluster, 2, &backups[0]).await;
    let third = restore_and_start(cluster, 3, &backups[1]).await;
    for _ in 0..10 {
        put_via_leader(&[&second, &third], "admin", "valid").await;
    }
    ([first, second, third, learner], filter)
}

#[tokio::test(flavor = "multi_thread")]
async fn contradicting_leader_is_rejected_and_every_member_stops() {
    let mut cluster = TestCluster::new();
    let (hosts, filter) = fork(&mut cluster).await;
    // Only the new leader's replication can reveal the fork.
    filter.allow(|from, _, kind| from != 1 && kind != MessageKind::Report);
    wait_for_participation(&hosts[0], Participation::Diverged).await;
    filter.allow(|_, _, _| true);
    for host in &hosts {
        wait_for_participation(host, Participation::Diverged).await;
        assert!(put(host, "after", "it").await.is_err());
    }
    assert_eq!(hosts[0].app.rows()[&b"admin"[..]], b"=revoked");
    shut_down(&hosts.each_ref()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn divergence_survives_a_restart_and_ends_with_recovery() {
    let mut cluster = TestCluster::new();
    let ([first, second, third, learner], filter) = fork(&mut cluster).await;
    shut_down(&[&first, &learner]).await;
    filter.allow(|_, _, _| true);
    let first = cluster.start(1).await;
    for host in [&first, &second, &third] {
        wait_for_participation(host, Participation::Diverged).await;
    }
    shut_down(&[&first, &second, &third]).await;
    let first = cluster.start(1).await;
    assert_eq!(
        *first.member.participation().borrow(),
        Participation::Diverged
    );

    // Keep a restored member's state, while member 1 still announces the fork.
    let fatal = Fatal::new(|reason| panic!("{reason}"));
    let store = Store::open(
        &cluster.store_dir(2),
        identity(2),
        Presence::MustExist,
        fatal,
    );
    store.unwrap().recover().unwrap();
    cluster.incarnation = 2;
    let second = cluster.start(2).await;
    put_via_leader(&[&second], "after", "it").await;
    assert_eq!(second.app.rows()[&b"admin"[..]], b"=valid");
    assert_eq!(*second.member.participation().borrow(), Participation::Full);
    shut_down(&[&first, &second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_members_stop_once_they_reach_a_current_member() {
    let mut cluster = TestCluster::new();
    let filter = FaultInjector::install(&mut cluster);
    let [first, second, third] = cluster.form_converged().await;
    filter.allow(|_, _, kind| kind != MessageKind::Report);
    let backups = [2, 3].map(|id| copy_of(&cluster.store_dir(id)));
    filter.set(None);
    let (fourth, fifth) = (cluster.start(4).await, cluster.start(5).await);
    for (old, new) in [(2, &fourth), (3, &fifth)] {
        let (leader, id) = (&first.member, new.member.id());
        add_learner(&first, new).await;
        leader.promote(id, LONG_TIMEOUT).await.unwrap();
        leader.remove(old, LONG_TIMEOUT).await.unwrap();
    }
    shut_down(&[&second, &third]).await;
    filter.allow(|from, to, _| matches!(from, 2 | 3) == matches!(to, 2 | 3));
    let second = restore_and_start(&mut cluster, 2, &backups[0]).await;
    let third = restore_and_start(&mut cluster, 3, &backups[1]).await;
    put_via_leader(&[&second, &third], "admin", "valid").await;
    // Late replication from member 1 would reveal the fork instead of the removal.
    filter.allow(|from, to, kind| {
        !matches!((from, to), (1 | 4 | 5, 2 | 3)) || kind == MessageKind::Response
    });
    for host in [&second, &third] {
        eventually("the member learns of its removal", || {
            host.member.has_missed_removal()
        })
        .await;
        assert!(put(host, "after", "it").await.is_err());
        assert!(host.member.read_index(LONG_TIMEOUT).await.is_err());
    }
    put_via_leader(&[&first, &fourth, &fifth], "after", "it").await;
    shut_down(&[&first, &second, &third, &fourth, &fifth]).await;
}
