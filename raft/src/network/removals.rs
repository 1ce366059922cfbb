//! Tracks contact between removed members and the cluster, from both sides.
//!
//! A member that is removed while offline never receives that log entry. It learns of its removal
//! only from the responses that reject its requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use crate::mutex::MutexExt as _;
use crate::store::Raft;
use crate::types::MembershipRecord;

/// Marks a response that rejects its sender as a removed member.
pub(super) const REMOVED_HEADER: &str = "x-member-removed";
/// Accompanies `REMOVED_HEADER` with the log index of a committed membership that lacks the sender.
pub(super) const ABSENT_AT_HEADER: &str = "x-member-absent-at";
/// A removed member that is still running calls more often than this.
const CALLER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(crate) struct Removals {
    /// The peers whose latest response said that this member was removed.
    rejected_by: Mutex<BTreeSet<u64>>,
    /// The highest `ABSENT_AT_HEADER` received, or 0.
    absent_at: AtomicU64,
    /// The address and time of each removed member's latest request.
    callers: Mutex<BTreeMap<u64, (IpAddr, Instant)>>,
}

impl Removals {
    pub(super) fn record_response(&self, peer: u64, says_removed: bool) {
        let mut peers = self.rejected_by.locked();
        if says_removed {
            peers.insert(peer);
        } else {
            peers.remove(&peer);
        }
    }

    pub(crate) fn is_rejected(&self) -> bool {
        let peers = self.rejected_by.locked();
        !peers.is_empty()
    }

    pub(super) fn record_absence(&self, index: u64) {
        self.absent_at.fetch_max(index, Ordering::Relaxed);
    }

    /// Returns whether a peer has proved a removal that this member's own log lacks.
    pub(crate) fn has_missed_removal(&self, raft: &Raft) -> bool {
        let absent_at = self.absent_at.load(Ordering::Relaxed);
        if absent_at == 0 {
            return false;
        }
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let committed = MembershipRecord::from(&*metrics.committed_membership_config);
        let is_present = committed.membership.contains(metrics.id)
            && metrics.membership_config.get_node(&metrics.id).is_some();
        let present_at = committed.log_id.filter(|_| is_present).map(|id| id.index);
        proves_removal(present_at, absent_at)
    }

    pub(super) fn record_caller(&self, member: u64, address: IpAddr) {
        let mut callers = self.callers.locked();
        callers.insert(member, (address, Instant::now()));
    }

    pub(crate) fn recent_callers(&self) -> Vec<(u64, IpAddr)> {
        let mut callers = self.callers.locked();
        callers.retain(|_, (_, at)| at.elapsed() < CALLER_TIMEOUT);
        callers
            .iter()
            .map(|(member, (address, _))| (*member, *address))
            .collect()
    }
}

/// Members can be added out of ID order, so a peer that is behind can reject a new member as
/// removed. Only an absence that follows a committed presence is proof.
fn proves_removal(present_at: Option<u64>, absent_at: u64) -> bool {
    present_at.is_some_and(|present_at| present_at < absent_at)
}

#[cfg(test)]
mod tests {
    use super::proves_removal;

    #[test]
    fn peer_that_is_behind_proves_no_removal() {
        assert!(!proves_removal(None, 5));
        assert!(!proves_removal(Some(6), 5));
        assert!(proves_removal(Some(4), 5));
    }
}
