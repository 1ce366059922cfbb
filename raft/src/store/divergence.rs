//! Compares this member's applied history with a peer's, and stores the mark that they differ.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use super::columns::key;
use super::database::Database;
use super::disk::Disk;
use super::open::Store;
use crate::history::History;
use crate::mutex::MutexExt as _;
use crate::platform::rocks::WriteBatch;
use crate::types::{LogIdRecord, VoteRecord};
use crate::view::HistoryView;

/// The stored mark. An earlier release's recovery does not delete it, so it applies only to the
/// incarnation that it names.
#[derive(Serialize, Deserialize)]
struct Mark {
    incarnation: u64,
    index: u64,
}

pub(super) struct Comparison {
    /// A copy of `AppliedRow::history`.
    history: History,
    /// Only `diverged_at` is stored. The peers report the rest again after a restart.
    view: HistoryView,
    notices: RestoreNotices,
}

/// How many times each peer has reported that it was restored.
type RestoreNotices = BTreeMap<u64, u64>;

impl Comparison {
    pub(super) fn load(
        database: &Database,
        history: History,
        incarnation: u64,
    ) -> io::Result<Self> {
        let mark = database.meta::<Mark>(key::DIVERGED)?;
        let view = HistoryView {
            diverged_at: mark
                .filter(|mark| mark.incarnation == incarnation)
                .map(|mark| mark.index),
            ..HistoryView::default()
        };
        Ok(Self {
            history,
            view,
            notices: RestoreNotices::new(),
        })
    }

    fn mark_restored(&mut self, peer: u64) {
        self.view.restored.insert(peer);
        *self.notices.entry(peer).or_default() += 1;
    }
}

impl Store {
    /// Whether the member has learned that the members' histories differ.
    pub fn is_diverged(&self) -> bool {
        self.disk.diverged_at().is_some()
    }
}

impl Disk {
    pub(super) fn set_history(&self, history: History) {
        self.comparison.locked().history = history;
    }

    pub(crate) fn history(&self) -> History {
        self.comparison.locked().history.clone()
    }

    pub(crate) fn history_view(&self) -> HistoryView {
        self.comparison.locked().view.clone()
    }

    pub(crate) fn diverged_at(&self) -> Option<u64> {
        self.comparison.locked().view.diverged_at
    }

    pub(crate) fn restore_notices(&self) -> RestoreNotices {
        self.comparison.locked().notices.clone()
    }

    /// Notes whether `peer` was restored, according to its response. `before` is the result of
    /// `restore_notices` from before the request. A notice that arrived since then may be newer than
    /// the response, so the mark stays.
    pub(crate) fn record_report_response(
        &self,
        peer: u64,
        is_restored: bool,
        before: &RestoreNotices,
    ) {
        let mut comparison = self.comparison.locked();
        if is_restored {
            comparison.mark_restored(peer);
        } else if comparison.notices.get(&peer) == before.get(&peer) {
            comparison.view.restored.remove(&peer);
        }
    }

    /// Like `record_peer_report`, and notes whether `peer` was restored. A report from before the
    /// peer knew of its restore can arrive late, so only a higher number withdraws that note.
    pub(crate) fn record_report_request(
        &self,
        peer: u64,
        number: u64,
        is_restored: bool,
    ) -> io::Result<u64> {
        let mut comparison = self.comparison.locked();
        let previous = self.record_peer_report(peer, number)?;
        if is_restored {
            comparison.mark_restored(peer);
        } else if number > previous {
            comparison.view.restored.remove(&peer);
        }
        Ok(previous)
    }

    /// Marks the store as diverged if what `peer` has applied contradicts it.
    pub(crate) fn compare_history(&self, peer: u64, history: &History) -> io::Result<()> {
        let conflict = self.comparison.locked().history.conflict(history);
        conflict.map_or(Ok(()), |index| self.record_conflict(peer, index))
    }

    /// Marks the store as diverged if entries of the leader's log contradict it.
    pub(crate) fn compare_leader_log(
        &self,
        leader: VoteRecord,
        entries: impl Iterator<Item = LogIdRecord>,
    ) -> io::Result<()> {
        let conflict = {
            let comparison = self.comparison.locked();
            entries
                .filter_map(|id| comparison.history.conflict_with_entry(id))
                .min()
        };
        let Some(index) = conflict else {
            return Ok(());
        };
        // A deposed leader may hold entries that were never committed. The vote is read last, so
        // that it is at least as new as the term that committed the applied entries.
        let vote = self.database.meta::<VoteRecord>(key::VOTE)?;
        if vote.is_some_and(|vote| leader.term >= vote.term) {
            self.record_conflict(leader.node, index)?;
        }
        Ok(())
    }

    fn record_conflict(&self, peer: u64, index: u64) -> io::Result<()> {
        self.comparison.locked().view.conflicting.insert(peer);
        self.mark_diverged(index)
    }

    /// Stores the mark, which is durable after the next sync.
    pub(crate) fn mark_diverged(&self, index: u64) -> io::Result<()> {
        let mut comparison = self.comparison.locked();
        if comparison.view.diverged_at.is_some() {
            return Ok(());
        }
        comparison.view.diverged_at = Some(index);
        let mut batch = WriteBatch::default();
        let mark = Mark {
            incarnation: self.identity.incarnation,
            index,
        };
        self.database.put_meta(&mut batch, key::DIVERGED, &mark)?;
        self.database.write(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fatal::Fatal;
    use crate::store::{Identity, Presence};

    fn open(directory: &tempfile::TempDir) -> Store {
        let identity = Identity {
            cluster: "test".to_owned(),
            member: 1,
            incarnation: 1,
        };
        let fatal = Fatal::new(|reason| panic!("{reason}"));
        Store::open(directory.path(), identity, Presence::MayBeNew, fatal).unwrap()
    }

    #[test]
    fn late_response_does_not_hide_a_second_restore() {
        let directory = tempfile::tempdir().unwrap();
        let disk = open(&directory).disk;
        disk.record_report_request(2, 1, true).unwrap();
        let before = disk.restore_notices();
        disk.record_report_request(2, 1, true).unwrap();
        disk.record_report_response(2, false, &before);
        assert_eq!(disk.history_view().restored, [2].into());
        disk.record_report_response(2, false, &disk.restore_notices());
        assert!(disk.history_view().restored.is_empty());
    }

    #[test]
    fn mark_of_another_incarnation_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&directory);
        store.disk.mark_diverged(7).unwrap();
        for (incarnation, expected) in [(1, Some(7)), (2, None)] {
            let loaded = Comparison::load(&store.disk.database, History::default(), incarnation);
            assert_eq!(loaded.unwrap().view.diverged_at, expected);
        }
    }
}
