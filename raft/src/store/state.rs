//! Implements openraft's `RaftStateMachine`. It applies entries to the in-memory application and
//! writes the changed rows atomically with `last_applied`. It also starts building and installing
//! Raft snapshots. openraft calls it from one task.
//!
//! During a burst of entries only the journal is written immediately, because the next entries are
//! likely to change the same state rows again. A member that crashes then restarts from an older
//! state, as it would after a power loss. Applying the remaining entries again produces the same
//! journal rows.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use aegis_updates_fail_point::fail_point;
use futures_util::{Stream, TryStreamExt};
use hyper::body::Bytes;
use openraft::OptionalSend;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use serde::{Deserialize, Serialize};

use super::columns::{AFTER_ALL, JOURNAL, STATE, key};
use super::disk::Disk;
use super::snapshot::{Builder, SnapshotFile, install, state_rows};
use crate::application::{
    Application, Applied, Column, EntryContext, EntryKind, RestoreError, Row, StoredRow,
};
use crate::history::History;
use crate::platform::rocks::WriteBatch;
use crate::platform::run_blocking;
use crate::store::RaftSnapshot;
use crate::types::{
    EntryRecord, LogId, MembershipRecord, PayloadRecord, SnapshotMeta, SnapshotMetaRecord,
    StoredMembership, Types,
};

/// The approximate size limit of one write batch.
const BATCH_BYTES: usize = 1 << 20;
/// A backlog of at least this many unapplied entries counts as a burst.
const BURST_BACKLOG: u64 = 8;
/// The maximum number of entries by which the stored state may lag.
const UNWRITTEN_MAX: u64 = 1_000;

pub(crate) struct StateMachine {
    disk: Arc<Disk>,
    application: Box<dyn Application>,
    applied: AppliedRow,
    /// The number of entries applied since the state was last written.
    unwritten: u64,
    /// The state write cannot be deferred, because an entry started a term, changed the membership,
    /// deleted journal rows or returned state rows itself.
    must_write_state: bool,
}

/// The last applied log ID and membership. It is written in the same batch as the state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedRow {
    #[serde(rename = "covered")]
    pub(crate) meta: SnapshotMetaRecord,
    /// The highest member ID that has ever been in the membership. IDs are never reused, so a lower
    /// ID that is not in the membership belongs to a removed member.
    pub(crate) member_id_max: u64,
    /// Covers only the entries that were applied since the store began to keep a history.
    #[serde(default, skip_serializing_if = "History::is_empty")]
    pub(crate) history: History,
}

impl AppliedRow {
    /// Returns this row with the new `meta`, raising `member_id_max` if a member was added.
    pub(super) fn advanced_to(self, meta: SnapshotMetaRecord) -> Self {
        let highest_id = meta
            .last_membership
            .membership
            .nodes
            .keys()
            .next_back()
            .copied()
            .unwrap_or(0);
        Self {
            member_id_max: self.member_id_max.max(highest_id),
            meta,
            history: self.history,
        }
    }
}

impl AppliedRow {
    /// Returns the row to store when a snapshot with this row replaces `previous`. It keeps the
    /// higher `member_id_max`.
    pub(super) fn installed_over(self, previous: &Self) -> Self {
        let member_id_max = self.member_id_max.max(previous.member_id_max);
        Self {
            member_id_max,
            ..self
        }
    }
}

impl StateMachine {
    /// Restores the application from the rows on disk.
    pub(super) fn open(disk: Arc<Disk>, application: impl Application) -> io::Result<Self> {
        let applied = disk.database.meta(key::APPLIED)?.unwrap_or_default();
        let mut application: Box<dyn Application> = Box::new(application);
        let mut rows = disk.database.all_rows(STATE)?.map(|row| -> StoredRow {
            let (row_key, value) = row.map_err(|error| RestoreError(error.to_string()))?;
            Ok((row_key.into_vec(), value.into_vec()))
        });
        let restored = application.restore(&mut rows);
        drop(rows);
        restored.map_err(|error| disk.corruption_error(error.to_string()))?;
        Ok(Self {
            disk,
            application,
            applied,
            unwritten: 0,
            must_write_state: false,
        })
    }

    /// Applies one entry to the application, adds its changes to `batch` and returns the reply.
    fn apply_one(&mut self, record: EntryRecord, batch: &mut WriteBatch) -> io::Result<Vec<u8>> {
        let (kind, payload) = match record.payload {
            PayloadRecord::FirstOfTerm => (EntryKind::FirstOfTerm, Bytes::new()),
            PayloadRecord::Normal(payload) => (
                EntryKind::Normal {
                    opening: payload.opening,
                },
                payload.bytes,
            ),
            PayloadRecord::Membership(membership) => {
                let membership_record = MembershipRecord {
                    log_id: Some(record.log_id),
                    membership: membership.clone(),
                };
                self.applied = std::mem::take(&mut self.applied).advanced_to(SnapshotMetaRecord {
                    last_log_id: Some(record.log_id),
                    last_membership: membership_record,
                });
                (EntryKind::Membership(membership), Bytes::new())
            }
        };
        self.applied.meta.last_log_id = Some(record.log_id);
        self.applied.history.record(record.log_id, &payload);
        let entry = EntryContext {
            index: record.log_id.index,
            term: record.log_id.term,
            leader: record.log_id.leader,
            kind,
        };
        // An uncaught panic would leave a Raft member that looks alive but never applies another
        // entry.
        let applied = catch_unwind(AssertUnwindSafe(|| {
            self.application.apply(&entry, &payload)
        }));
        let Applied {
            reply,
            rows,
            journal_prune_before: prune_before,
            journal_truncate,
        } = applied.map_err(|_| {
            self.disk
                .corruption_error(format!("applying entry {} panicked", entry.index))
        })?;
        self.unwritten += 1;
        // Only an ordinary entry that just adds journal rows lets the state write be deferred.
        // `opening` marks the application's first entry of a term.
        self.must_write_state |= !matches!(entry.kind, EntryKind::Normal { opening: false })
            || prune_before.is_some()
            || journal_truncate.is_some()
            || rows.iter().any(|row| row.column == Column::Application);
        if let Some(first) = prune_before {
            let column = self.disk.database.column(JOURNAL)?;
            batch.delete_range_cf(column, &[] as &[u8], &first);
        }
        if let Some(first) = journal_truncate {
            let column = self.disk.database.column(JOURNAL)?;
            batch.delete_range_cf(column, first.as_slice(), AFTER_ALL);
        }
        self.put(rows, batch)?;
        Ok(reply)
    }

    fn put(&self, rows: Vec<Row>, batch: &mut WriteBatch) -> io::Result<()> {
        for row in rows {
            let column = self.disk.database.column(match row.column {
                Column::Application => STATE,
                Column::Journal => JOURNAL,
            })?;
            match row.value {
                Some(value) => batch.put_cf(column, row.key, value),
                None => batch.delete_cf(column, row.key),
            }
        }
        Ok(())
    }

    /// Returns whether the state write can be deferred because a burst is in progress.
    fn can_defer_state(&self) -> bool {
        let appended = self.disk.last_log_id().map_or(0, |last| last.index);
        let applied = self.applied.meta.last_log_id.map_or(0, |last| last.index);
        !self.must_write_state
            && self.unwritten < UNWRITTEN_MAX
            && appended >= applied + BURST_BACKLOG
    }

    /// Adds the application's deferred state rows and the `AppliedRow` to `batch`.
    fn put_state(&mut self, batch: &mut WriteBatch) -> io::Result<()> {
        let rows = catch_unwind(AssertUnwindSafe(|| self.application.take_rows()));
        let rows = rows.map_err(|_| {
            self.disk
                .corruption_error("serializing the state panicked".to_owned())
        })?;
        self.put(rows, batch)?;
        (self.unwritten, self.must_write_state) = (0, false);
        let database = &self.disk.database;
        database.put_meta(batch, key::APPLIED, &self.applied)
    }

    /// Writes any deferred state. Must be called before the stored state is read or replaced.
    fn write_state(&mut self) -> io::Result<()> {
        if self.unwritten == 0 {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        self.put_state(&mut batch)?;
        self.disk.database.write(batch)
    }

    /// Writes the entries' changes, then sends the replies to their proposers.
    fn commit(
        &mut self,
        mut batch: WriteBatch,
        replies: &mut Vec<(ApplyResponder<Types>, Vec<u8>)>,
    ) -> io::Result<()> {
        if !self.can_defer_state() {
            self.put_state(&mut batch)?;
        }
        fail_point("state.before");
        self.disk.database.write(batch)?;
        fail_point("state.written");
        self.application.caught_up();
        self.disk.publish(&self.applied);
        for (responder, reply) in replies.drain(..) {
            responder.send(reply);
        }
        Ok(())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let meta = self.applied.meta.clone();
        Ok((
            meta.last_log_id.map(LogId::from),
            meta.last_membership.try_into()?,
        ))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut batch = WriteBatch::default();
        let mut replies = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let reply = self.apply_one(entry.into(), &mut batch)?;
            replies.extend(responder.map(|responder| (responder, reply)));
            if batch.size_in_bytes() > BATCH_BYTES {
                self.commit(std::mem::take(&mut batch), &mut replies)?;
            }
        }
        self.commit(batch, &mut replies)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        // A failure here is already handled as a fatal error.
        let _ = self.write_state();
        Builder::start(self.disk.clone()).await
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        self.write_state()?;
        let (disk, received) = (self.disk.clone(), snapshot.clone());
        let mut rows = run_blocking(move || state_rows(&disk, &received))
            .await
            .map_err(io::Error::other)??;
        // Restore the application first. A snapshot that it rejects must not replace the stored
        // state.
        let restored = self.application.restore(&mut rows);
        restored.map_err(|error| self.disk.corruption_error(error.to_string()))?;
        let disk = self.disk.clone();
        self.applied = run_blocking(move || install(&disk, &snapshot))
            .await
            .map_err(io::Error::other)??;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let Some(pointer) = self.disk.snapshot() else {
            return Ok(None);
        };
        Ok(Some(RaftSnapshot {
            meta: pointer.meta()?,
            snapshot: pointer.to_file(&self.disk.snapshot_dir),
        }))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use openraft::storage::{IOFlushed, RaftLogStorage, RaftSnapshotBuilder};
    use tempfile::TempDir;

    use super::*;
    use crate::application::Payload;
    use crate::fatal::Fatal;
    use crate::store::{Identity, Presence, Store};
    use crate::types::{CommittedLeaderId, Entry, EntryPayload};

    /// Counts its entries, and writes each count into the journal.
    struct Count(u8);

    impl Application for Count {
        fn apply(&mut self, entry: &EntryContext, _: &[u8]) -> Applied {
            self.0 += 1;
            let row = Row {
                column: Column::Journal,
                key: entry.index.to_be_bytes().into(),
                value: Some(vec![self.0]),
            };
            Applied {
                rows: vec![row],
                ..Applied::default()
            }
        }

        fn take_rows(&mut self) -> Vec<Row> {
            vec![Row {
                column: Column::Application,
                key: b"count".into(),
                value: Some(vec![self.0]),
            }]
        }

        fn restore(
            &mut self,
            rows: &mut dyn Iterator<Item = StoredRow>,
        ) -> Result<(), RestoreError> {
            self.0 = rows.next().transpose()?.map_or(0, |(_, value)| value[0]);
            Ok(())
        }
    }

    fn entry(index: u64) -> Entry {
        Entry {
            log_id: LogId::new(CommittedLeaderId { term: 1, node: 1 }, index),
            payload: EntryPayload::Normal(Payload::new(b"x".to_vec())),
        }
    }

    async fn apply(machine: &mut StateMachine, indexes: std::ops::Range<u64>) {
        let entries = indexes.map(|index| Ok((entry(index), None)));
        machine.apply(stream::iter(entries)).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn burst_defers_state_writes_until_snapshot_or_end() {
        let dir = TempDir::new().unwrap();
        let identity = Identity {
            cluster: "paper".to_owned(),
            member: 1,
            incarnation: 1,
        };
        let fatal = Fatal::new(|reason| panic!("{reason}"));
        let store = Store::open(dir.path(), identity, Presence::MayBeNew, fatal).unwrap();
        let entries = (0..30).map(entry);
        store
            .log()
            .append(entries, IOFlushed::noop())
            .await
            .unwrap();
        let open_machine = || store.state_machine(Count(0)).unwrap();
        // Opening a new state machine shows what has been written to the store.
        let stored_index = || {
            open_machine()
                .applied
                .meta
                .last_log_id
                .map(|last| last.index)
        };
        let journal_counts = || {
            let rows = store.disk.journal(&[], &[0xff], 99, false).unwrap();
            rows.into_iter().map(|(_, value)| value[0])
        };

        // With 30 entries in the log, this is a burst: only the journal is written.
        apply(&mut open_machine(), 0..10).await;
        assert_eq!((stored_index(), journal_counts().count()), (None, 10));
        // Simulate a crash: reopen the state machine and apply the entries again.
        let mut machine = open_machine();
        apply(&mut machine, 0..15).await;
        // Building a snapshot forces the state to be written.
        let snapshot = machine.get_snapshot_builder().await.build_snapshot().await;
        let snapshot_log_id = snapshot.unwrap().meta.last_log_id;
        assert_eq!(snapshot_log_id.map(|last| last.index), Some(14));
        // The next burst defers the state again, until the backlog is gone.
        let mut machine = open_machine();
        apply(&mut machine, 15..20).await;
        assert_eq!(stored_index(), Some(14));
        apply(&mut machine, 20..30).await;
        assert_eq!(stored_index(), Some(29));
        assert!(journal_counts().eq(1..=30));
    }
}
