//! Tests power loss while a Raft snapshot is being installed, and after one is built. Each test
//! copies a real store without its unsynced snapshot data and opens the copy, which must contain
//! either the complete old state or the complete new one. Stored names call a snapshot an "image".
//!
//! An installation first writes a marker, so that it can resume after a crash. The snapshot file
//! must be durable before the marker is, because a store with the marker cannot be opened without
//! the file.

use std::fs;
use std::path::Path;

use aegis_updates_fail_point as fail_point;
use tempfile::TempDir;

use super::tests::{Fixture, open, read_columns, snapshot, store_with_entries};
use super::{Chunk, install};
use crate::durable::power;

/// Copies the store as a power loss would leave it. The database is copied in full, because
/// RocksDB's own syncs are not tracked.
fn copy_after_power_loss(store: &Path) -> TempDir {
    let copy_dir = TempDir::new().unwrap();
    for name in ["db", "images"] {
        fs::create_dir(copy_dir.path().join(name)).unwrap();
    }
    fs::copy(store.join("format"), copy_dir.path().join("format")).unwrap();
    for entry in fs::read_dir(store.join("db")).unwrap() {
        let entry = entry.unwrap();
        let copy = copy_dir.path().join("db").join(entry.file_name());
        fs::copy(entry.path(), copy).unwrap();
    }
    power::copy_after_power_loss(&store.join("images"), &copy_dir.path().join("images")).unwrap();
    copy_dir
}

#[tokio::test]
async fn install_is_atomic_under_power_loss() {
    let mut sender = store_with_entries(0..500).await;
    let receiver = store_with_entries(1_000..1_010).await;
    receiver.store.disk.database.sync().unwrap();
    let (old, new) = (read_columns(&receiver), read_columns(&sender));
    let sent = snapshot(&mut sender).await;
    let snapshot_receiver = receiver.store.snapshot_receiver();
    let chunk = Chunk {
        sha256: sent.sha256,
        offset: 0,
        bytes: fs::read(&sent.path).unwrap(),
    };
    snapshot_receiver.write_chunk(&chunk).unwrap();

    // Copy the store at every fail point that the installation passes.
    let store = receiver.dir.path().to_owned();
    let disk_copies = fail_point::collect_at_each(
        move |label| (label.to_owned(), copy_after_power_loss(&store)),
        || {
            let received = snapshot_receiver.finish(sent.sha256, sent.bytes).unwrap();
            install(&receiver.store.disk, &received).unwrap();
        },
    );
    // Open each copy, and record whether it has the new state.
    let mut outcomes = Vec::new();
    for (label, disk_copy) in disk_copies {
        println!("{label}");
        let contents = read_columns(&open(disk_copy));
        assert!(contents == old || contents == new, "{label}");
        outcomes.push((label, contents == new));
    }
    // Once the marker is written, reopening must complete the installation.
    let installed_once_marked = ("image.install.marked".to_owned(), true);
    assert!(outcomes.contains(&installed_once_marked), "{outcomes:?}");
}

#[tokio::test]
async fn built_snapshot_survives_power_loss() {
    let mut fixture = store_with_entries(0..500).await;
    let built = snapshot(&mut fixture).await;
    let reopened: Fixture = open(copy_after_power_loss(fixture.dir.path()));
    let stored_sha256 = reopened.store.disk.snapshot().map(|pointer| pointer.sha256);
    assert_eq!(stored_sha256, Some(built.sha256));
}
