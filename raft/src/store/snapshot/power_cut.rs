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

use super::tests::{Fixture, columns, open, snapshot, store_with_entries};
use super::{Chunk, install};
use crate::durable::power;

/// Copies the store as a power loss would leave it. The database is copied in full, because
/// RocksDB's own syncs are not tracked.
fn copy_after_power_loss(store: &Path) -> TempDir {
    let after = TempDir::new().unwrap();
    for name in ["db", "images"] {
        fs::create_dir(after.path().join(name)).unwrap();
    }
    fs::copy(store.join("format"), after.path().join("format")).unwrap();
    for entry in fs::read_dir(store.join("db")).unwrap() {
        let entry = entry.unwrap();
        let copy = after.path().join("db").join(entry.file_name());
        fs::copy(entry.path(), copy).unwrap();
    }
    power::copy_after_power_loss(&store.join("images"), &after.path().join("images")).unwrap();
    after
}

#[tokio::test]
async fn install_is_atomic_under_power_loss() {
    let mut sender = store_with_entries(0..500).await;
    let receiver = store_with_entries(1_000..1_010).await;
    receiver.store.disk.database.sync().unwrap();
    let (old, new) = (columns(&receiver), columns(&sender));
    let sent = snapshot(&mut sender).await;
    let inbox = receiver.store.snapshot_receiver();
    let whole = Chunk {
        sha256: sent.sha256,
        offset: 0,
        bytes: fs::read(&sent.path).unwrap(),
    };
    inbox.write_chunk(&whole).unwrap();

    // Copy the store at every fail point (a labelled crash site) that the installation passes.
    let store = receiver.dir.path().to_owned();
    let disk_copies = fail_point::collect_at_each(
        move |label| (label.to_owned(), copy_after_power_loss(&store)),
        || {
            let arrived = inbox.finish(sent.sha256, sent.bytes).unwrap();
            install(&receiver.store.disk, &arrived).unwrap();
        },
    );
    // Open each copy, and record whether it has the new state.
    let mut outcomes = Vec::new();
    for (label, disk_copy) in disk_copies {
        println!("{label}");
        let found = columns(&open(disk_copy));
        assert!(found == old || found == new, "{label}");
        outcomes.push((label, found == new));
    }
    // Once the marker is written, reopening must complete the installation.
    let installed_once_marked = ("image.install.marked".to_owned(), true);
    assert!(outcomes.contains(&installed_once_marked), "{outcomes:?}");
}

#[tokio::test]
async fn built_snapshot_survives_power_loss() {
    let mut fixture = store_with_entries(0..500).await;
    let built = snapshot(&mut fixture).await;
    let after: Fixture = open(copy_after_power_loss(fixture.dir.path()));
    let stored_sha256 = after.store.disk.snapshot().map(|pointer| pointer.sha256);
    assert_eq!(stored_sha256, Some(built.sha256));
}
