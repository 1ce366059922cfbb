//! Implements openraft's `RaftLogStorage`, which stores the log and the vote.
//!
//! Writes are made in the order in which openraft issues them. Votes and appended entries are
//! acknowledged only after they are synced. The commit index is not stored: after a restart the
//! state machine knows what it applied, and the leader supplies the rest.
//!
//! The store also records when recent entries were appended (`AppendTimes`), so that a new leader
//! can measure how long the cluster was unavailable. A leader starts its term with openraft's
//! *blank entry*, followed by the application's *opening entry*, which reports that outage.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aegis_updates_fail_point::fail_point;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{LogIdOptionExt, OptionalSend};
use serde::{Deserialize, Serialize};

use super::AppendTime;
use super::clock::ClockReading;
use super::columns::{LOG, index_key, index_of, key};
use super::database::Database;
use super::disk::Disk;
use crate::encoding::{decode, encode_into};
use crate::mutex::MutexExt as _;
use crate::platform::rocks::WriteBatch;
use crate::types::{
    Entry, EntryRecord, LogId, LogIdRecord, PayloadRecord, Types, Vote, VoteRecord,
};

/// The size limit for the entries in one replication request, so that it fits within its timeout
/// and the receiver's memory. A single larger entry is sent on its own.
const REPLICATED_BYTES_MAX: usize = 1 << 20;

/// Serves as both the log writer and the log reader. openraft uses one writer and several readers.
#[derive(Clone)]
pub(crate) struct LogStore(pub(super) Arc<Disk>);

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let bounds = self.0.bounds.locked();
        Ok(LogState {
            last_purged_log_id: bounds.purged,
            last_log_id: bounds.last.or(bounds.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        self.0
            .database
            .put_meta(&mut batch, key::VOTE, &VoteRecord::from(*vote))?;
        fail_point("vote.before");
        // The report number is a counter that lets peers detect a store restored from an old copy.
        // It may be sent to them only after it is synced.
        let report_number = self.0.write_with_report(batch)?;
        fail_point("vote.written");
        self.0.wal.sync().await?;
        self.0.mark_report_synced(report_number);
        fail_point("vote.synced");
        *self.0.vote.locked() = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // Encode the entries into one batch, and record their append times.
        let mut batch = WriteBatch::default();
        let mut last = None;
        let mut times = self.0.append_times();
        let now = times.clamp_to_last(self.0.append_time());
        let (column, mut encoded) = (self.0.database.column(LOG)?, Vec::new());
        let mut sized_entries = Vec::new();
        for entry in entries {
            let record = EntryRecord::from(entry.clone());
            encode_into(&mut encoded, &record)?;
            sized_entries.push((entry, encoded.len()));
            times.record(&record, &now);
            last = Some(LogId::from(record.log_id));
            batch.put_cf(column, index_key(record.log_id.index), &encoded);
        }
        // Write the batch, then update the in-memory cache and the log bounds.
        if let Some(last) = last {
            times.put(&self.0.database, &mut batch)?;
            let bytes = u64::try_from(batch.size_in_bytes()).unwrap_or(u64::MAX);
            fail_point("log.append.before");
            self.0.database.write(batch)?;
            fail_point("log.append.written");
            let mut tail = self.0.tail();
            for (entry, bytes) in sized_entries {
                tail.push(entry, bytes);
            }
            drop(tail);
            self.0.log_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.0.bounds.locked().last = Some(last);
            self.0.set_append_times(times);
        }
        // Acknowledge the entries only after they are synced.
        self.0
            .wal
            .sync_then(Box::new(move |result| callback.io_completed(result)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(
            self.0.database.column(LOG)?,
            index_key(last.next_index()),
            index_key(u64::MAX),
        );
        let mut times = self.0.append_times();
        times.forget_after(last.index());
        times.put(&self.0.database, &mut batch)?;
        self.0.tail().clear();
        fail_point("log.truncate.before");
        self.0.database.write(batch)?;
        fail_point("log.truncate.written");
        self.0.set_append_times(times);
        let mut bounds = self.0.bounds.locked();
        if bounds.last.index() > last.index() {
            bounds.last = last;
        }
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(
            self.0.database.column(LOG)?,
            index_key(0),
            index_key(upto.index + 1),
        );
        self.0
            .database
            .put_meta(&mut batch, key::PURGED, &LogIdRecord::from(upto))?;
        self.0.tail().clear();
        fail_point("log.purge.before");
        self.0.database.write(batch)?;
        fail_point("log.purge.written");
        let mut bounds = self.0.bounds.locked();
        bounds.purged = Some(upto);
        if bounds.last.is_none_or(|last| last.index <= upto.index) {
            bounds.last = None;
        }
        Ok(())
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read(range, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, REPLICATED_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*self.0.vote.locked())
    }
}

impl LogStore {
    /// Reads the entries in `range`, up to `bytes_max` bytes. The first entry is returned
    /// regardless of its size.
    fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        if start >= end {
            return Ok(Vec::new());
        }
        // The newest entries are usually cached.
        if let Some(entries) = self.0.tail().get(start..end) {
            return Ok(entries);
        }
        // Otherwise read them from the database, and check that their indexes are consecutive.
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut expected_index = None;
        for row in self
            .0
            .database
            .rows(LOG, &index_key(start), &index_key(end), false)?
        {
            let (row_key, value) = row?;
            let row_index = index_of(&row_key);
            if expected_index.is_some() && expected_index != row_index {
                return Err(self.0.corruption_error(format!(
                    "the Raft log has a gap: expected entry {expected_index:?}, found {row_index:?}"
                )));
            }
            expected_index = row_index.map(|index| index + 1);
            bytes += value.len();
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            let entry = decode::<EntryRecord>("log entry", &value).and_then(Entry::try_from);
            entries.push(entry.map_err(|error| self.0.corruption_error(error.to_string()))?);
        }
        Ok(entries)
    }
}

/// When this member last appended each kind of entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AppendTimes {
    /// The last entry of any kind.
    #[serde(rename = "any")]
    pub(super) last_entry: Option<AppendTime>,
    /// The last entry that is neither a leader's blank entry nor the latest term's opening entry.
    #[serde(rename = "later")]
    last_regular: Option<AppendTime>,
    /// The first opening entry of the last term that has one. The application proposes it.
    opening: Option<AppendTime>,
    /// The blank entry of the latest term.
    #[serde(rename = "elected")]
    last_election: Option<AppendTime>,
    /// The blank entry of the term before that.
    #[serde(rename = "elected_before")]
    previous_election: Option<AppendTime>,
}

impl AppendTimes {
    /// Clamps `now` to the previous append time, so that the delay estimate cannot make append
    /// times go backwards.
    fn clamp_to_last(&self, now: ClockReading) -> ClockReading {
        match &self.last_entry {
            Some(last) if last.boot_id == now.boot_id && last.boottime_ms > now.boottime_ms => {
                ClockReading {
                    boottime_ms: last.boottime_ms,
                    ..now
                }
            }
            _ => now,
        }
    }

    /// Records `now` as the time of the last entry, and of the last entry of this kind.
    fn record(&mut self, record: &EntryRecord, now: &ClockReading) {
        let last_of_kind = match &record.payload {
            PayloadRecord::FirstOfTerm => {
                self.previous_election = self.last_election.take();
                &mut self.last_election
            }
            // A retry reports nothing, and can be truncated although the first attempt commits.
            PayloadRecord::Normal(payload) if payload.opening && self.is_term_opened() => &mut None,
            PayloadRecord::Normal(payload) if payload.opening => {
                self.prepare_for_opening(record.log_id.index);
                &mut self.opening
            }
            PayloadRecord::Normal(_) | PayloadRecord::Membership(_) => &mut self.last_regular,
        };
        for time in [last_of_kind, &mut self.last_entry] {
            // Reuse the old string's allocation.
            let mut boot_id = time.take().map(|time| time.boot_id).unwrap_or_default();
            boot_id.clone_from(&now.boot_id);
            *time = Some(AppendTime {
                index: record.log_id.index,
                boot_id,
                boottime_ms: now.boottime_ms,
            });
        }
    }

    /// Returns whether an opening entry follows the latest term's blank entry.
    fn is_term_opened(&self) -> bool {
        let entries = self.opening.as_ref().zip(self.last_election.as_ref());
        entries.is_some_and(|(opening, election)| opening.index > election.index)
    }

    /// Keeps `idle_since` from returning to a time before an outage that has been reported.
    fn prepare_for_opening(&mut self, index: u64) {
        // A leader opens its term after it has committed its blank entry, and with it any earlier opening.
        let election = self.last_election.as_ref().map(|time| time.index);
        self.last_regular = self.idle_since(election).cloned();
        // A truncated entry can have a higher index than the opening that follows it.
        if let Some(regular) = &mut self.last_regular {
            regular.index = regular.index.min(index.saturating_sub(1));
        }
    }

    /// Records a snapshot installation as an append. Its entries were appended on other members, so
    /// `now` is an upper bound for their time.
    pub(super) fn record_snapshot(&mut self, last: Option<LogIdRecord>, now: ClockReading) {
        self.last_regular = last.map(|last| AppendTime {
            index: last.index,
            boot_id: now.boot_id,
            boottime_ms: now.boottime_ms,
        });
    }

    /// Forgets an opening entry that was truncated.
    ///
    /// The times of other truncated entries are kept. A leader without a quorum appends for less
    /// than one election timeout, so they shorten the measured outage by at most that much.
    fn forget_after(&mut self, last: Option<u64>) {
        self.opening.take_if(|opening| Some(opening.index) > last);
    }

    /// Returns the last append that shows that the cluster was making progress.
    ///
    /// The first entries of a term do not show that. An opening entry counts once it is applied,
    /// because it has then reported the idle time before it.
    pub(super) fn idle_since(&self, applied: Option<u64>) -> Option<&AppendTime> {
        let applied_opening = self.opening.as_ref();
        let applied_opening = applied_opening.filter(|opening| Some(opening.index) <= applied);
        self.last_regular
            .iter()
            .chain(applied_opening)
            .max_by_key(|time| time.index)
    }

    /// Returns the append from `idle_since`, followed by up to two later elections. Each election
    /// proves that a quorum existed, even if its winner crashed before opening the term.
    pub(super) fn quorum_evidence(&self, applied: Option<u64>) -> Vec<AppendTime> {
        let last_progress = self.idle_since(applied);
        let elections = self.previous_election.iter().chain(&self.last_election);
        let later_elections = elections.filter(|time| {
            last_progress.is_some_and(|last_progress| time.index > last_progress.index)
        });
        last_progress
            .into_iter()
            .chain(later_elections)
            .cloned()
            .collect()
    }

    pub(super) fn put(&self, database: &Database, batch: &mut WriteBatch) -> io::Result<()> {
        database.put_meta(batch, key::APPENDED, self)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use openraft::storage::{IOFlushed, RaftLogStorage};
    use openraft::type_config::TypeConfigExt;
    use openraft::vote::RaftLeaderId;
    use tempfile::TempDir;

    use super::{AppendTimes, EntryRecord, LogIdRecord, PayloadRecord};
    use crate::application::Payload;
    use crate::fatal::Fatal;
    use crate::store::{ClockReading, HostClock, Identity, Presence, Store};
    use crate::types::{CommittedLeaderId, Entry, EntryPayload, LeaderId, LogId, Types, Vote};

    struct ManualClock(Arc<AtomicU64>);

    impl HostClock for ManualClock {
        fn now(&self) -> ClockReading {
            let boottime_ms = self.0.load(Ordering::Relaxed);
            ClockReading {
                boot_id: "this boot".to_owned(),
                boottime_ms,
                wall_ms: 1_000_000 + boottime_ms.cast_signed(),
            }
        }
    }

    /// Appends an entry from `leader` on member 1 at `now_ms`, and returns the recorded append
    /// time. The leader's ID is also used as the term.
    async fn append(store: &Store, clock: &AtomicU64, leader: u64, index: u64, now_ms: u64) -> u64 {
        clock.store(now_ms, Ordering::Relaxed);
        let committed_leader = CommittedLeaderId {
            term: leader,
            node: leader,
        };
        let mut log = store.log();
        let vote = Vote {
            leader_id: LeaderId::new(leader, leader),
            committed: true,
        };
        log.save_vote(&vote).await.unwrap();
        let payload = EntryPayload::Normal(Payload::new(b"x".to_vec()));
        let log_id = LogId::new(committed_leader, index);
        let (sender, acknowledged) = Types::oneshot();
        log.append([Entry { log_id, payload }], IOFlushed::signal(sender))
            .await
            .unwrap();
        acknowledged.await.unwrap().unwrap();
        let times = store.disk.idle_since().unwrap();
        times.boottime_ms
    }

    fn record(times: &mut AppendTimes, index: u64, payload: PayloadRecord, now_ms: u64) {
        let log_id = LogIdRecord {
            term: 1,
            leader: 1,
            index,
        };
        let now = ManualClock(Arc::new(now_ms.into())).now();
        times.record(&EntryRecord { log_id, payload }, &now);
    }

    fn opening() -> PayloadRecord {
        PayloadRecord::Normal(Payload::opening(Vec::new()))
    }

    /// An outage lasts from 1 s to 20 s. Entries 11 and 12 then start a term.
    fn after_outage(last_index: u64) -> AppendTimes {
        let mut times = AppendTimes::default();
        let regular = PayloadRecord::Normal(Payload::new(Vec::new()));
        record(&mut times, last_index, regular, 1_000);
        times.forget_after(Some(10));
        record(&mut times, 11, PayloadRecord::FirstOfTerm, 20_000);
        record(&mut times, 12, opening(), 20_000);
        times
    }

    #[test]
    fn next_term_does_not_repeat_a_reported_outage() {
        let mut times = after_outage(10);
        record(&mut times, 13, PayloadRecord::FirstOfTerm, 21_000);
        record(&mut times, 14, opening(), 21_000);
        assert_eq!(times.idle_since(Some(13)).unwrap().boottime_ms, 20_000);
        times.forget_after(Some(13));
        assert_eq!(times.idle_since(Some(13)).unwrap().boottime_ms, 20_000);
    }

    #[test]
    fn truncated_entry_does_not_repeat_a_reported_outage() {
        let times = after_outage(15);
        assert_eq!(times.idle_since(Some(11)).unwrap().boottime_ms, 1_000);
        assert_eq!(times.idle_since(Some(12)).unwrap().boottime_ms, 20_000);
    }

    #[test]
    fn truncated_retry_of_an_opening_does_not_repeat_a_reported_outage() {
        let mut times = after_outage(10);
        record(&mut times, 13, opening(), 22_000);
        times.forget_after(Some(12));
        assert_eq!(times.idle_since(Some(12)).unwrap().boottime_ms, 20_000);
    }

    #[test]
    fn retried_opening_does_not_hide_an_unreported_outage() {
        let mut times = after_outage(10);
        record(&mut times, 13, opening(), 22_000);
        times.forget_after(Some(11));
        assert_eq!(times.idle_since(Some(11)).unwrap().boottime_ms, 1_000);
    }

    #[tokio::test]
    async fn only_replicated_entries_are_backdated_by_the_delay() {
        let dir = TempDir::new().unwrap();
        let identity = Identity {
            cluster: "paper".to_owned(),
            member: 1,
            incarnation: 1,
        };
        let clock = Arc::new(AtomicU64::new(0));
        let manual_clock = ManualClock(clock.clone());
        let fatal = Fatal::new(|reason| panic!("{reason}"));
        let store = Store::open_with_clock(
            dir.path(),
            identity,
            Presence::MayBeNew,
            fatal,
            manual_clock,
        )
        .unwrap();
        // Member 2 leads, so member 1 subtracts the request delay from the append time.
        assert_eq!(append(&store, &clock, 2, 0, 10_000).await, 10_000);
        store.disk.set_request_delay(8_000);
        assert_eq!(append(&store, &clock, 2, 1, 18_500).await, 10_500);
        assert_eq!(
            append(&store, &clock, 2, 2, 18_400).await,
            10_500,
            "append times must not go backwards"
        );
        // Member 1 leads, so the delay does not apply.
        assert_eq!(append(&store, &clock, 1, 3, 19_000).await, 19_000);
        store.disk.set_request_delay(0);
        assert_eq!(append(&store, &clock, 2, 4, 20_000).await, 20_000);
    }
}
