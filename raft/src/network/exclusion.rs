//! Decides from a peer's message whether this member must stop participating in Raft.

use std::io;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use super::wire::StoreReport;
use crate::history::History;
use crate::store::{Disk, Raft};
use crate::view::Participation;

/// In each method, `known_report` is the report number that the peer has stored for this member.
pub(crate) struct Exclusion<'a> {
    pub(crate) raft: &'a Raft,
    pub(crate) disk: &'a Disk,
    pub(crate) participation: &'a watch::Sender<Participation>,
}

impl Exclusion<'_> {
    /// Excludes this member if its store is diverged or outdated. Returns its participation.
    pub(crate) fn update(&self, known_report: u64) -> io::Result<Participation> {
        let is_outdated = self.disk.check_outdated(known_report)?;
        self.participation.send_if_modified(|state| {
            let previous = *state;
            if self.disk.diverged_at().is_some() {
                *state = Participation::Diverged;
            } else if is_outdated {
                *state = Participation::Outdated;
            }
            *state != previous
        });
        Ok(*self.participation.borrow())
    }

    /// Describes this member's store for a peer.
    pub(crate) fn describe(&self) -> io::Result<StoreReport> {
        let history = if self.is_outdated_sole_voter(0)? {
            History::default()
        } else {
            self.disk.history()
        };
        Ok(StoreReport {
            history,
            diverged_at: self.disk.diverged_at(),
            is_outdated: self.disk.check_outdated(0)?,
        })
    }

    /// Compares `peer`'s history with this member's. Call `update` afterwards.
    pub(crate) fn compare(
        &self,
        peer: u64,
        store: &StoreReport,
        known_report: u64,
    ) -> io::Result<()> {
        if !self.is_outdated_sole_voter(known_report)? {
            self.disk.compare_history(peer, &store.history)?;
        }
        store
            .diverged_at
            .map_or(Ok(()), |index| self.disk.mark_diverged(index))
    }

    /// A copy from when this member was the only voter elects itself before any peer can object.
    /// Once it knows that it is outdated, it withholds its history to spare the intact majority.
    fn is_outdated_sole_voter(&self, known_report: u64) -> io::Result<bool> {
        let membership = self
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        let is_sole_voter = membership.voter_ids().eq([self.disk.identity().member]);
        Ok(is_sole_voter && self.disk.check_outdated(known_report)?)
    }
}
