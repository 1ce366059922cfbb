//! Tests opening a member's Raft store: ownership, format and lock checks, corrupt snapshots and
//! fatal errors. Stored names call a Raft snapshot an "image".

use std::fs;

use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::member::RaftSnapshotPolicy;
use aegis_updates_raft::store::{Identity, OpenError, Presence, Store};
use tempfile::TempDir;

use crate::support::{
    LONG_TIMEOUT, TestCluster, assert_converged, eventually, files_in, identity, node, put,
    wait_until_leader,
};

fn open(dir: &TempDir, identity: Identity, presence: Presence) -> Result<Store, OpenError> {
    Store::open(dir.path(), identity, presence, Fatal::new(|_| {}))
}

#[test]
fn store_opens_only_for_its_owner() {
    let dir = TempDir::new().unwrap();
    drop(open(&dir, identity(1), Presence::MayBeNew).unwrap());
    drop(open(&dir, identity(1), Presence::MayBeNew).unwrap());
    drop(open(&dir, identity(1), Presence::MustExist).unwrap());
    for other in [
        identity(2),
        Identity {
            cluster: "rock".to_owned(),
            ..identity(1)
        },
        Identity {
            incarnation: 2,
            ..identity(1)
        },
    ] {
        let error = open(&dir, other.clone(), Presence::MustExist).err();
        assert!(
            matches!(&error, Some(OpenError::Foreign { found, .. }) if *found == identity(1)),
            "{other}"
        );
    }
}

#[test]
fn must_exist_rejects_an_empty_store() {
    let dir = TempDir::new().unwrap();
    let error = open(&dir, identity(1), Presence::MustExist).err();
    assert!(matches!(error, Some(OpenError::Empty { .. })));
    assert_eq!(
        files_in(dir.path()),
        Vec::<String>::new(),
        "a failed open must not create files"
    );
    // A store whose database was deleted is rejected too.
    drop(open(&dir, identity(1), Presence::MayBeNew).unwrap());
    fs::remove_dir_all(dir.path().join("db")).unwrap();
    let error = open(&dir, identity(1), Presence::MustExist).err();
    assert!(
        matches!(
            error,
            Some(OpenError::Empty { .. } | OpenError::Unreadable { .. })
        ),
        "{error:?}"
    );
}

#[test]
fn newer_store_format_is_rejected() {
    let dir = TempDir::new().unwrap();
    drop(open(&dir, identity(1), Presence::MayBeNew).unwrap());
    fs::write(dir.path().join("format"), "99\n").unwrap();
    let error = open(&dir, identity(1), Presence::MayBeNew).err().unwrap();
    assert!(matches!(error, OpenError::NewerFormat { found: 99, .. }));
    assert!(
        error.to_string().contains("start the newer daemon"),
        "{error}"
    );
}

#[test]
fn two_processes_do_not_share_a_store() {
    let dir = TempDir::new().unwrap();
    let _open_store = open(&dir, identity(1), Presence::MayBeNew).unwrap();
    let error = open(&dir, identity(1), Presence::MayBeNew).err();
    assert!(matches!(error, Some(OpenError::Unreadable { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_snapshot_is_rebuilt_from_the_state() {
    let mut cluster = TestCluster::new();
    cluster.snapshots = RaftSnapshotPolicy {
        entries: 40,
        log_bytes: u64::MAX,
        keep: 8,
    };
    let mut hosts = cluster.form(1).await;
    for value in 0..120 {
        put(&hosts[0], &format!("k{value}"), "x").await.unwrap();
    }
    let snapshot_dir = cluster.store_dir(1).join("images");
    let snapshot_name = || {
        files_in(&snapshot_dir)
            .into_iter()
            .find(|name| name.ends_with(".image"))
    };
    eventually("a snapshot is built", || snapshot_name().is_some()).await;
    let host = hosts.pop().unwrap();
    let rows = host.app.rows();
    host.member.shutdown().await;

    // Corrupt the snapshot while the member is stopped.
    let path = snapshot_dir.join(snapshot_name().unwrap());
    let mut bytes = fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes).unwrap();

    // The log has been purged, so a new learner can catch up only from a rebuilt snapshot.
    let host = cluster.start(1).await;
    wait_until_leader(&host).await;
    assert_eq!(host.app.rows(), rows);
    let learner = cluster.start(2).await;
    host.member
        .add_learner(2, node(2, &learner.address), LONG_TIMEOUT)
        .await
        .unwrap();
    assert_converged(&[&host, &learner]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fatal_hook_runs_once_and_blocks_the_store() {
    let dir = TempDir::new().unwrap();
    let reasons: std::sync::Arc<std::sync::Mutex<Vec<String>>> = Default::default();
    let recorded = reasons.clone();
    let fatal = Fatal::new(move |reason| recorded.lock().unwrap().push(reason.to_owned()));
    let store = Store::open(dir.path(), identity(1), Presence::MayBeNew, fatal.clone()).unwrap();
    fatal.trip("the disk is gone");
    fatal.trip("a second error");
    drop(store);
    assert_eq!(*reasons.lock().unwrap(), ["the disk is gone"]);
    let error = Store::open(dir.path(), identity(1), Presence::MayBeNew, fatal).err();
    assert!(matches!(error, Some(OpenError::Unreadable { .. })));
}
