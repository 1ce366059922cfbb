//! Tests power loss while a Raft snapshot is being installed, and after one is built. The reopened
//! store must contain either the complete old state or the complete new one.
//!
//! The snapshot file must be durable before the installation marker is, because a store with the
//! marker cannot be opened without the file.

use std::fs;
use std::path::Path;

use aegis_updates_fail_point as fail_point;
use tempfile::TempDir;

use super::tests::{Made, columns, filled, image, open};
use super::{Chunk, install};
use crate::durable::power;

/// Copies the store as a power loss would leave it. The database is copied in full, because
/// RocksDB's own syncs are not tracked.
fn cut(store: &Path) -> TempDir {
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
    power::cut(&store.join("images"), &after.path().join("images")).unwrap();
    after
}

#[tokio::test]
async fn an_installation_cut_at_any_label_leaves_the_old_state_or_the_new() {
    let mut sender = filled(0..500).await;
    let receiver = filled(1_000..1_010).await;
    receiver.store.disk.database.sync().unwrap();
    let (old, new) = (columns(&receiver), columns(&sender));
    let sent = image(&mut sender).await;
    let inbox = receiver.store.inbox();
    let whole = Chunk {
        sha256: sent.sha256,
        offset: 0,
        bytes: fs::read(&sent.path).unwrap(),
    };
    inbox.take(&whole).unwrap();

    let store = receiver.dir.path().to_owned();
    let cuts = fail_point::at_each(
        move |label| (label.to_owned(), cut(&store)),
        || {
            let arrived = inbox.finish(sent.sha256, sent.bytes).unwrap();
            install(&receiver.store.disk, &arrived).unwrap();
        },
    );
    let mut met = Vec::new();
    for (label, left) in cuts {
        println!("{label}");
        let found = columns(&open(left));
        assert!(found == old || found == new, "{label}");
        met.push((label, found == new));
    }
    let marked = ("image.install.marked".to_owned(), true);
    assert!(met.contains(&marked), "{met:?}");
}

#[tokio::test]
async fn a_built_image_is_there_after_a_power_cut() {
    let mut made = filled(0..500).await;
    let built = image(&mut made).await;
    let after: Made = open(cut(made.dir.path()));
    let kept = after.store.disk.image().map(|pointer| pointer.sha256);
    assert_eq!(kept, Some(built.sha256));
}
