//! Tests for building, transferring and installing Raft snapshots, including a crash during
//! installation, and for pruning the journal. Stored names call a snapshot an "image".

use std::fs;
use std::sync::{Arc, Mutex};

use futures_util::stream;
use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;
use tempfile::TempDir;

use super::{Chunk, ReceiveError, SnapshotFile, SnapshotPointer, file_name, format};
use crate::application::{
    Application, Applied, Column, EntryContext, Payload, RestoreError, Row, StoredRow,
};
use crate::fatal::Fatal;
use crate::mutex::MutexExt as _;
use crate::platform::rocks::WriteBatch;
use crate::store::columns::{AFTER_ALL, JOURNAL, STATE, key};
use crate::store::state::AppliedRow;
use crate::store::{Identity, Presence, StateMachine, Store};
use crate::types::{CommittedLeaderId, Entry, EntryPayload, LogId};

/// `Mirror::restore` fails if a row has this key.
const REJECTED_KEY: &[u8] = b"row 666";

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// This payload prunes the journal to its last three rows.
const PRUNE_PAYLOAD: &[u8] = b"prune";

/// An application that records the rows that it was restored from. Each payload becomes a row in
/// both columns.
#[derive(Clone, Default)]
struct Mirror(Arc<Mutex<Rows>>);

impl Application for Mirror {
    fn apply(&mut self, entry: &EntryContext, payload: &[u8]) -> Applied {
        let row = |column, key: Vec<u8>| Row {
            column,
            key,
            value: Some(payload.to_vec()),
        };
        let journal = row(Column::Journal, entry.index.to_be_bytes().to_vec());
        Applied {
            reply: Vec::new(),
            rows: vec![row(Column::Application, payload.to_vec()), journal],
            journal_prune_before: (payload == PRUNE_PAYLOAD)
                .then(|| (entry.index - 2).to_be_bytes().to_vec()),
            journal_truncate: None,
        }
    }

    fn restore(&mut self, rows: &mut dyn Iterator<Item = StoredRow>) -> Result<(), RestoreError> {
        let rows = rows.collect::<Result<Rows, _>>()?;
        if rows.iter().any(|(key, _)| key == REJECTED_KEY) {
            return Err(RestoreError(
                "the test application rejects this row".to_owned(),
            ));
        }
        *self.0.lock().unwrap() = rows;
        Ok(())
    }
}

/// A real store with a state machine, but no Raft core. Tests apply entries to it directly.
pub(super) struct Fixture {
    pub(super) dir: TempDir,
    pub(super) store: Store,
    state: StateMachine,
    mirror: Mirror,
    fatal_reasons: Arc<Mutex<Vec<String>>>,
}

pub(super) fn open(dir: TempDir) -> Fixture {
    let fatal_reasons: Arc<Mutex<Vec<String>>> = Arc::default();
    let recorded = fatal_reasons.clone();
    let fatal = Fatal::new(move |reason| recorded.lock().unwrap().push(reason.to_owned()));
    let identity = Identity {
        cluster: "paper".to_owned(),
        member: 1,
        incarnation: 1,
    };
    let store = Store::open(dir.path(), identity, Presence::MayBeNew, fatal).unwrap();
    let mirror = Mirror::default();
    let state = store.state_machine(mirror.clone()).unwrap();
    Fixture {
        dir,
        store,
        state,
        mirror,
        fatal_reasons,
    }
}

fn reopen(fixture: Fixture) -> Fixture {
    let Fixture {
        dir, store, state, ..
    } = fixture;
    drop(state);
    drop(store);
    open(dir)
}

/// Returns a new store that has applied one entry, `row INDEX`, for each index in `entries`.
pub(super) async fn store_with_entries(entries: std::ops::Range<u64>) -> Fixture {
    let mut fixture = open(TempDir::new().unwrap());
    let entries = entries.map(|index| {
        let log_id = LogId::new(CommittedLeaderId { term: 1, node: 1 }, index);
        let payload = EntryPayload::Normal(Payload::new(format!("row {index}").into_bytes()));
        Ok((Entry { log_id, payload }, None))
    });
    fixture.state.apply(stream::iter(entries)).await.unwrap();
    fixture
}

/// Builds a snapshot of the fixture's state and makes it the current one.
pub(super) async fn snapshot(fixture: &mut Fixture) -> SnapshotFile {
    fixture
        .state
        .get_snapshot_builder()
        .await
        .build_snapshot()
        .await
        .unwrap()
        .snapshot
}

/// Copies a snapshot into the receiver's directory, as if it had been transferred.
fn copy_to_receiver(snapshot: &SnapshotFile, receiver: &Fixture) -> SnapshotFile {
    let path = receiver.dir.path().join("images/it.arriving");
    fs::copy(&snapshot.path, &path).unwrap();
    SnapshotFile {
        path,
        ..snapshot.clone()
    }
}

/// Returns the rows of the state column, followed by those of the journal column.
pub(super) fn read_columns(fixture: &Fixture) -> Vec<Rows> {
    let rows = |column| {
        let rows = fixture.store.disk.database.all_rows(column).unwrap();
        rows.map(|row| {
            row.map(|(key, value)| (key.into_vec(), value.into_vec()))
                .unwrap()
        })
        .collect()
    };
    vec![rows(STATE), rows(JOURNAL)]
}

fn applied(fixture: &Fixture) -> AppliedRow {
    fixture
        .store
        .disk
        .database
        .meta(key::APPLIED)
        .unwrap()
        .unwrap_or_default()
}

#[tokio::test]
async fn install_replaces_state_and_journal() {
    let mut sender = store_with_entries(0..500).await;
    let mut receiver = store_with_entries(1_000..1_010).await;
    let sent = snapshot(&mut sender).await;
    let meta = sender.store.disk.snapshot().unwrap().meta().unwrap();
    let file = copy_to_receiver(&sent, &receiver);
    receiver.state.install_snapshot(&meta, file).await.unwrap();
    assert_eq!(read_columns(&receiver), read_columns(&sender));
    assert_eq!(applied(&receiver).meta, applied(&sender).meta);
    assert_eq!(*receiver.mirror.0.lock().unwrap(), read_columns(&sender)[0]);

    let receiver = reopen(receiver);
    assert_eq!(*receiver.mirror.0.lock().unwrap(), read_columns(&sender)[0]);
    assert_eq!(receiver.store.disk.snapshot().unwrap().sha256, sent.sha256);
    let last_append = receiver.store.disk.idle_since();
    assert_eq!(
        last_append.unwrap().index,
        499,
        "the snapshot counts as the last append"
    );
}

#[tokio::test]
async fn interrupted_install_resumes_on_open() {
    let mut sender = store_with_entries(0..500).await;
    let receiver = store_with_entries(1_000..1_010).await;
    let sent = snapshot(&mut sender).await;
    let snapshot_meta = sender.store.disk.snapshot().unwrap().snapshot_meta;
    let pointer = SnapshotPointer {
        file: file_name(&snapshot_meta),
        bytes: sent.bytes,
        sha256: sent.sha256,
        snapshot_meta,
    };
    fs::copy(
        &sent.path,
        receiver.dir.path().join("images").join(&pointer.file),
    )
    .unwrap();
    {
        // Simulate a crash in the middle of the replacement.
        let database = &receiver.store.disk.database;
        let mut batch = WriteBatch::default();
        database
            .put_meta(&mut batch, key::INSTALLING, &pointer)
            .unwrap();
        batch.delete_range_cf(database.column(STATE).unwrap(), &[] as &[u8], AFTER_ALL);
        batch.put_cf(database.column(STATE).unwrap(), b"row 1", b"row 1");
        database.write(batch).unwrap();
    }
    let receiver = reopen(receiver);
    assert_eq!(read_columns(&receiver), read_columns(&sender));
    assert_eq!(applied(&receiver).meta, applied(&sender).meta);
    assert_eq!(*receiver.store.disk.applied().borrow(), Some(499));
    assert_eq!(*receiver.mirror.0.lock().unwrap(), read_columns(&sender)[0]);
    assert_eq!(
        receiver
            .store
            .disk
            .database
            .meta::<SnapshotPointer>(key::INSTALLING)
            .unwrap(),
        None
    );
}

#[tokio::test]
async fn corrupt_snapshot_is_fatal_and_not_installed() {
    let mut sender = store_with_entries(0..50).await;
    let mut receiver = store_with_entries(1_000..1_010).await;
    let before = read_columns(&receiver);
    let sent = snapshot(&mut sender).await;
    let meta = sender.store.disk.snapshot().unwrap().meta().unwrap();
    let file = copy_to_receiver(&sent, &receiver);
    let mut bytes = fs::read(&file.path).unwrap();
    // Flip one bit at an arbitrary offset.
    bytes[200] ^= 1;
    fs::write(&file.path, bytes).unwrap();
    assert!(receiver.state.install_snapshot(&meta, file).await.is_err());
    assert_eq!(receiver.fatal_reasons.lock().unwrap().len(), 1);
    assert_eq!(read_columns(&reopen(receiver)), before);
}

#[tokio::test]
// The sender's rows include `REJECTED_KEY`.
async fn snapshot_rejected_by_the_application_changes_nothing() {
    let mut sender = store_with_entries(600..700).await;
    let mut receiver = reopen(store_with_entries(1_000..1_010).await);
    let (before, applied_before) = (read_columns(&receiver), applied(&receiver));
    let sent = snapshot(&mut sender).await;
    let meta = sender.store.disk.snapshot().unwrap().meta().unwrap();
    let file = copy_to_receiver(&sent, &receiver);
    assert!(receiver.state.install_snapshot(&meta, file).await.is_err());
    assert_eq!(receiver.fatal_reasons.lock().unwrap().len(), 1);
    assert_eq!(*receiver.mirror.0.lock().unwrap(), before[0]);
    let receiver = reopen(receiver);
    assert_eq!(read_columns(&receiver), before);
    assert_eq!(applied(&receiver), applied_before);
    assert_eq!(*receiver.mirror.0.lock().unwrap(), before[0]);
}

#[tokio::test]
async fn transfer_tolerates_repeated_and_out_of_order_chunks() {
    let mut sender = store_with_entries(0..300).await;
    let receiver = open(TempDir::new().unwrap());
    let sent = snapshot(&mut sender).await;
    let contents = fs::read(&sent.path).unwrap();
    let snapshot_receiver = receiver.store.snapshot_receiver();
    // `send` returns the number of bytes that the receiver has accepted so far.
    let send = |offset: usize, length: usize| {
        let bytes = contents[offset..offset + length].to_vec();
        snapshot_receiver
            .write_chunk(&Chunk {
                sha256: sent.sha256,
                offset: offset as u64,
                bytes,
            })
            .unwrap()
    };
    assert_eq!(send(0, 0), 0);
    assert_eq!(send(0, 1_000), 1_000);
    assert_eq!(send(0, 1_000), 1_000, "a repeated chunk is ignored");
    assert_eq!(
        send(3_000, 1_000),
        1_000,
        "an out-of-order chunk is ignored"
    );
    assert!(matches!(
        snapshot_receiver.finish(sent.sha256, sent.bytes),
        Err(ReceiveError::Incomplete)
    ));
    assert_eq!(send(1_000, contents.len() - 1_000), sent.bytes);
    let file = snapshot_receiver.finish(sent.sha256, sent.bytes).unwrap();
    assert_eq!(
        format::digest(&file.path).unwrap(),
        (sent.bytes, sent.sha256)
    );

    // A different checksum starts a new transfer, and data that does not match it is rejected.
    let mut damaged = contents.clone();
    damaged[40] ^= 1;
    let wrong_sha256 = [7; 32];
    let bytes = damaged.len() as u64;
    snapshot_receiver
        .write_chunk(&Chunk {
            sha256: wrong_sha256,
            offset: 0,
            bytes: damaged,
        })
        .unwrap();
    assert!(matches!(
        snapshot_receiver.finish(wrong_sha256, bytes),
        Err(ReceiveError::Damaged)
    ));
    let file_count = fs::read_dir(receiver.dir.path().join("images"))
        .unwrap()
        .count();
    assert_eq!(
        file_count, 1,
        "only the first, complete snapshot should remain"
    );
}

#[tokio::test]
async fn older_build_does_not_replace_an_installed_snapshot() {
    let mut sender = store_with_entries(0..500).await;
    let mut receiver = store_with_entries(0..10).await;
    let sent = snapshot(&mut sender).await;
    let meta = sender.store.disk.snapshot().unwrap().meta().unwrap();
    let mut builder = receiver.state.get_snapshot_builder().await;
    let file = copy_to_receiver(&sent, &receiver);
    receiver.state.install_snapshot(&meta, file).await.unwrap();
    assert_eq!(builder.build_snapshot().await.unwrap().meta, meta);
    let current = receiver.store.disk.snapshot.locked().clone();
    assert_eq!(current.unwrap().sha256, sent.sha256);
}

#[tokio::test]
async fn pruning_deletes_only_older_journal_rows() {
    let mut fixture = store_with_entries(1..10).await;
    let log_id = LogId::new(CommittedLeaderId { term: 1, node: 1 }, 10);
    let payload = EntryPayload::Normal(Payload::new(PRUNE_PAYLOAD.to_vec()));
    let entries = stream::iter([Ok((Entry { log_id, payload }, None))]);
    fixture.state.apply(entries).await.unwrap();
    let [state, journal] = &read_columns(&reopen(fixture))[..] else {
        panic!("expected the state and journal columns");
    };
    let remaining_indexes: Vec<u64> = journal
        .iter()
        .map(|(key, _)| u64::from_be_bytes(key[..].try_into().unwrap()))
        .collect();
    assert_eq!((state.len(), remaining_indexes), (10, vec![8, 9, 10]));
}
