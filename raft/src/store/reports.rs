//! Stores report numbers: counters that let peers detect that a member's store was restored from an
//! old copy.
//!
//! A restored store looks valid to its own member. That member could vote twice in one term, or
//! elect a leader that lacks acknowledged entries. The result would be two leaders or lost writes.
//! Each member therefore sends an increasing number to its peers, the *witnesses*, which store it.
//! If a witness holds a higher number than the member's own store, the store is *outdated* and the
//! member does not participate in Raft. `member::reports` runs the protocol.
//!
//! - A counter is used instead of the last log ID, because a truncation can legitimately move the
//!   end of the log backwards.
//! - A number is written to the write-ahead log (WAL) after all the data that it covers, and is
//!   synced before it is sent. A store that has the number also has that data, and a store without
//!   it has lost something.
//! - A vote is written atomically with a new number, which the candidate receives with the vote.
//!   The candidate writes that number to its WAL before the first entry of its term, so no entry of
//!   the term is on its disk without the number. The other witnesses receive it with the next
//!   report.
//! - A member without witnesses does not increment its number. Otherwise a copy from when it was
//!   the only member would catch up with the number that its later peers hold.
//! - An outdated store does not increment its number. Otherwise it could catch up and pass the
//!   check after a restart.
//! - After an idle period, new entries are reported immediately, and then every few seconds. This
//!   costs one sync per report and none per entry.

use std::collections::BTreeMap;
use std::io;

use super::columns::{META, PEER_REPORT_PREFIX, index_of, key, peer_report_key};
use super::database::Database;
use super::disk::Disk;
use crate::encoding::{decode, encode};
use crate::mutex::MutexExt as _;
use crate::platform::rocks::WriteBatch;
use crate::types::LogId;

#[derive(Debug, Default)]
pub(super) struct Reports {
    /// This member's highest report number.
    number: u64,
    /// The last log ID that has been reported.
    last_reported: Option<LogId>,
    has_witnesses: bool,
    /// The highest number that is known to be synced, and can therefore be sent.
    synced: u64,
    /// The highest number received from each peer. An entry for this member itself is a number that
    /// a peer reported back and that this store did not have.
    peer_numbers: BTreeMap<u64, u64>,
}

impl Reports {
    pub(super) fn load(database: &Database) -> io::Result<Self> {
        let mut peer_numbers = BTreeMap::new();
        for row in database.rows(META, &peer_report_key(0), &peer_report_key(u64::MAX), false)? {
            let (row_key, number) = row?;
            let member = row_key.strip_prefix(PEER_REPORT_PREFIX).and_then(index_of);
            peer_numbers.extend(member.zip(Some(decode("report", &number)?)));
        }
        Ok(Self {
            number: database.meta(key::REPORT)?.unwrap_or(0),
            peer_numbers,
            ..Self::default()
        })
    }

    fn is_outdated(&self, own_id: u64) -> bool {
        self.peer_numbers.get(&own_id) > Some(&self.number)
    }
}

impl Disk {
    /// Writes `batch` atomically with the next report number, and returns that number. It may be
    /// sent only after a later sync has completed. The number stays the same if there are no
    /// witnesses or the store is outdated.
    pub(super) fn write_with_report(&self, mut batch: WriteBatch) -> io::Result<u64> {
        // Hold the lock during the write, so that a lower number is never written after a higher
        // one.
        let mut reports = self.reports.locked();
        let advances = reports.has_witnesses && !reports.is_outdated(self.identity.member);
        let number = reports.number + u64::from(advances);
        self.database.put_meta(&mut batch, key::REPORT, &number)?;
        self.database.write(batch)?;
        reports.number = number;
        Ok(number)
    }

    pub(super) fn mark_report_synced(&self, number: u64) {
        let mut reports = self.reports.locked();
        reports.synced = reports.synced.max(number);
    }

    /// Returns the highest report number that is synced and can be sent.
    pub(crate) fn synced_report(&self) -> u64 {
        self.reports.locked().synced
    }

    /// Sets whether any peer stores this member's reports.
    pub(crate) fn set_has_witnesses(&self, has_witnesses: bool) {
        self.reports.locked().has_witnesses = has_witnesses;
    }

    /// Returns a synced report number that covers everything acknowledged so far. Increments the
    /// number if the log has changed.
    pub(crate) async fn next_report(&self) -> io::Result<u64> {
        let last = self.last_log_id();
        if self.reports.locked().last_reported != last {
            self.write_with_report(WriteBatch::default())?;
            self.reports.locked().last_reported = last;
        }
        self.current_report().await
    }

    /// Returns the current report number after making sure that it is synced.
    pub(crate) async fn current_report(&self) -> io::Result<u64> {
        let number = self.reports.locked().number;
        if self.synced_report() < number {
            self.wal.sync().await?;
            self.mark_report_synced(number);
        }
        Ok(number)
    }

    /// Returns whether the log has changed since the last report.
    pub(crate) fn has_unreported_entries(&self) -> bool {
        self.reports.locked().last_reported != self.last_log_id()
    }

    /// Stores a report number from `member` and returns the previous highest one. The write is
    /// durable after the next sync.
    pub(crate) fn record_peer_report(&self, member: u64, number: u64) -> io::Result<u64> {
        let mut reports = self.reports.locked();
        let previous = reports.peer_numbers.get(&member).copied().unwrap_or(0);
        if number > previous {
            let mut batch = WriteBatch::default();
            let column = self.database.column(META)?;
            batch.put_cf(column, peer_report_key(member), encode(&number)?);
            self.database.write(batch)?;
            reports.peer_numbers.insert(member, number);
        }
        Ok(previous)
    }

    /// Waits until earlier writes, such as those of `record_peer_report`, are durable.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.wal.sync().await
    }

    /// Returns the highest report number received from `member`.
    pub(crate) fn peer_report(&self, member: u64) -> u64 {
        self.reports
            .locked()
            .peer_numbers
            .get(&member)
            .copied()
            .unwrap_or(0)
    }

    /// Returns whether this store is outdated, given the report `number` that a peer holds for this
    /// member. A higher number is persisted, so the store is still known to be outdated after a
    /// restart.
    pub(crate) fn check_outdated(&self, number: u64) -> io::Result<bool> {
        let own_id = self.identity.member;
        if number > self.reports.locked().number {
            self.record_peer_report(own_id, number)?;
        }
        Ok(self.reports.locked().is_outdated(own_id))
    }
}

#[cfg(test)]
mod tests {
    use crate::fatal::Fatal;
    use crate::platform::rocks::WriteBatch;
    use crate::store::{Identity, Presence, Store};

    #[test]
    fn outdated_store_never_catches_up() {
        let directory = tempfile::tempdir().unwrap();
        let open = || {
            let identity = Identity {
                cluster: "test".to_owned(),
                member: 1,
                incarnation: 1,
            };
            let fatal = Fatal::new(|reason| panic!("{reason}"));
            Store::open(directory.path(), identity, Presence::MayBeNew, fatal).unwrap()
        };
        let store = open();
        store.disk.set_has_witnesses(true);
        let advance = || store.disk.write_with_report(WriteBatch::default()).unwrap();
        assert_eq!(advance(), 1);
        assert!(store.disk.check_outdated(2).unwrap());
        assert_eq!(advance(), 1);
        drop(store);
        assert!(open().disk.check_outdated(0).unwrap());
    }
}
