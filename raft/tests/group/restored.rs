//! Tests that a member restored from an old copy of its directory does not participate in Raft, so
//! that no acknowledged write is lost. Also tests recovery from a single surviving member.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::network::{Faults, Kind, Verdict};
use aegis_updates_raft::store::{Identity, Presence, Store};
use aegis_updates_raft::view::{Participation, Role};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::support::{Host, LATE, World, agree, eventually, identity, leads, put};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

fn copy_of(directory: &Path) -> TempDir {
    let kept = TempDir::new().unwrap();
    copy(directory, kept.path());
    kept
}

async fn put_back(world: &mut World, id: u64, kept: &TempDir) -> Host {
    fs::remove_dir_all(world.store_dir(id)).unwrap();
    copy(kept.path(), &world.store_dir(id));
    world.start(id).await
}

async fn becomes(host: &Host, wanted: Participation) {
    let mut participation = host.member.participation();
    let became = timeout(LATE, participation.wait_for(|now| *now == wanted)).await;
    let id = host.member.id();
    assert!(became.is_ok(), "member {id} is not {wanted:?}");
}

/// Writes a value through whichever host is the leader, and retries until the write is
/// acknowledged.
async fn acknowledged(hosts: &[&Host], key: &str, value: &str) {
    let written = async {
        loop {
            for host in hosts {
                if put(host, key, value).await.is_ok() {
                    return;
                }
            }
            sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    timeout(LATE, written)
        .await
        .expect("a leader accepts the write");
}

async fn shut_down(hosts: &[&Host]) {
    for host in hosts {
        assert_eq!(*host.failures.lock().unwrap(), Vec::<String>::new());
        host.member.shutdown().await;
    }
}

/// Restores member 3 from a copy that predates a write which member 2 missed. If member 3 could
/// vote, the two could elect a leader without that write.
async fn is_not_trusted(running: bool) {
    let mut world = World::new();
    let [first, second, mut third] = <[Host; 3]>::try_from(world.form(3).await).ok().unwrap();
    agree(&[&first, &second, &third]).await;
    if !running {
        third.member.shutdown().await;
    }
    let kept = copy_of(&world.store_dir(3));
    if !running {
        third = world.start(3).await;
    }
    second.member.shutdown().await;
    acknowledged(&[&first], "admin", "revoked").await;
    third.member.shutdown().await;
    for _ in 0..2 {
        let third = put_back(&mut world, 3, &kept).await;
        becomes(&third, Participation::Outdated).await;
        third.member.shutdown().await;
    }
    // The member is still outdated after a plain restart.
    let third = world.start(3).await;
    let second = world.start(2).await;
    acknowledged(&[&first, &second], "after", "it").await;
    becomes(&third, Participation::Outdated).await;
    eventually("members 1 and 2 have the same rows", || {
        first.register.rows() == second.register.rows()
    })
    .await;
    let rows = first.register.rows();
    assert_eq!(rows.get(b"admin".as_slice()), Some(&b"=revoked".to_vec()));
    assert!(!third.register.rows().contains_key(b"after".as_slice()));
    shut_down(&[&first, &second, &third]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_stopped_member_is_not_trusted() {
    is_not_trusted(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_running_member_is_not_trusted() {
    is_not_trusted(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_from_one_night_do_not_elect_each_other() {
    let mut world = World::new();
    let [first, second, third] = <[Host; 3]>::try_from(world.form(3).await).ok().unwrap();
    agree(&[&first, &second, &third]).await;
    let kept = [2, 3].map(|id| copy_of(&world.store_dir(id)));
    acknowledged(&[&first], "admin", "revoked").await;
    shut_down(&[&second, &third]).await;
    let second = put_back(&mut world, 2, &kept[0]).await;
    let third = put_back(&mut world, 3, &kept[1]).await;
    for host in [&second, &third] {
        becomes(host, Participation::Outdated).await;
        assert_ne!(host.member.view().role, Role::Leader);
    }
    let rows = first.register.rows();
    assert_eq!(rows.get(b"admin".as_slice()), Some(&b"=revoked".to_vec()));
    shut_down(&[&first, &second, &third]).await;
}

/// Makes progress reports fail while the flag is set.
struct Deaf(AtomicBool);

impl Faults for Deaf {
    fn before(&self, _: u64, _: u64, kind: Kind) -> Verdict {
        if kind == Kind::Report && self.0.load(Ordering::SeqCst) {
            Verdict::Refuse
        } else {
            Verdict::Pass
        }
    }
}

/// The leader must not pass the conflict on to openraft, whose core panics if a follower has lost
/// acknowledged entries.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_lives_on_when_a_follower_forgot_what_it_never_reported() {
    let deaf = Arc::new(Deaf(AtomicBool::new(false)));
    let mut world = World::new();
    world.faults = Some(deaf.clone());
    let [first, second, third] = <[Host; 3]>::try_from(world.form(3).await).ok().unwrap();
    agree(&[&first, &second, &third]).await;
    deaf.0.store(true, Ordering::SeqCst);
    let kept = copy_of(&world.store_dir(3));
    acknowledged(&[&first], "admin", "revoked").await;
    agree(&[&first, &second, &third]).await;
    third.member.shutdown().await;
    deaf.0.store(false, Ordering::SeqCst);
    let third = put_back(&mut world, 3, &kept).await;
    becomes(&third, Participation::Outdated).await;
    acknowledged(&[&first], "after", "it").await;
    shut_down(&[&first, &second, &third]).await;
}

/// The copy's membership contains no peers, so the startup check has no one to ask.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_from_when_a_member_was_alone_leads_nobody_for_long() {
    let mut world = World::new();
    let [first] = <[Host; 1]>::try_from(world.form(1).await).ok().unwrap();
    first.member.shutdown().await;
    let kept = copy_of(&world.store_dir(1));
    let first = world.start(1).await;
    let [first, second, third] = <[Host; 3]>::try_from(world.grow(first, 3).await)
        .ok()
        .unwrap();
    acknowledged(&[&first, &second, &third], "admin", "revoked").await;
    first.member.shutdown().await;
    let first = put_back(&mut world, 1, &kept).await;
    becomes(&first, Participation::Outdated).await;
    // The member may elect itself before a peer contacts it. It must then stop with a fatal error.
    eventually("member 1 is not the leader or has failed", || {
        first.member.view().role != Role::Leader || !first.failures.lock().unwrap().is_empty()
    })
    .await;
    first.member.shutdown().await;
    let first = world.start(1).await;
    becomes(&first, Participation::Outdated).await;
    assert_ne!(first.member.view().role, Role::Leader);
    acknowledged(&[&second, &third], "after", "it").await;
    shut_down(&[&first, &second, &third]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_start_at_once_without_a_person() {
    let mut world = World::new();
    let hosts = <[Host; 3]>::try_from(world.form(3).await).ok().unwrap();
    agree(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    shut_down(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    let [first, second, third] = [
        world.start(1).await,
        world.start(2).await,
        world.start(3).await,
    ];
    acknowledged(&[&first, &second, &third], "after", "it").await;
    for host in [&first, &second, &third] {
        becomes(host, Participation::Full).await;
    }
    shut_down(&[&first, &second, &third]).await;
}

/// After a permanent loss of the majority, the survivor keeps all its data and rejects the old
/// members if they return.
#[tokio::test(flavor = "multi_thread")]
async fn one_survivor_goes_on_alone_and_the_lost_ones_cannot_come_back() {
    let mut world = World::new();
    let hosts = world.form(3).await;
    put(&hosts[0], "kept", "yes").await.unwrap();
    agree(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    shut_down(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    drop(hosts);
    let open = |incarnation| {
        let owner = Identity {
            incarnation,
            ..identity(3)
        };
        let fatal = Fatal::new(|reason| panic!("{reason}"));
        Store::open(&world.store_dir(3), owner, Presence::MustExist, fatal)
    };
    open(1).unwrap().recover().unwrap();
    assert!(
        open(1).is_err(),
        "the store must belong to the new incarnation"
    );

    let lost = [world.start(1).await, world.start(2).await];
    world.incarnation = 2;
    let survivor = world.start(3).await;
    leads(&survivor).await;
    assert_eq!(survivor.register.rows()[&b"kept"[..]], b"=yes");
    put(&survivor, "after", "yes").await.unwrap();
    // Members 1 and 2 are a majority of the old membership and elect their own leader. This must
    // not affect the survivor.
    eventually("members 1 and 2 elect a leader", || {
        lost.iter()
            .any(|host| host.member.view().role == Role::Leader)
    })
    .await;
    put(&survivor, "still", "yes").await.unwrap();
    for id in [1, 2] {
        survivor.member.remove(id, LATE).await.unwrap();
    }
    let view = survivor.member.view();
    assert_eq!(view.nodes.into_keys().collect::<Vec<_>>(), [3]);
    for host in &lost {
        assert!(!host.register.rows().contains_key(&b"after"[..]));
    }
}
