//! Tracks contact between removed members and the cluster, from both sides.
//!
//! A member that is removed while offline never receives that log entry. It learns of its removal
//! only from the responses that reject its requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Marks a response that rejects its sender as a removed member.
pub(super) const REMOVED_HEADER: &str = "x-member-removed";
/// A removed member that is still running calls more often than this.
const CALLER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(crate) struct Removals {
    /// The peers whose latest response said that this member was removed.
    rejected_by: Mutex<BTreeSet<u64>>,
    /// The address and time of each removed member's latest request.
    callers: Mutex<BTreeMap<u64, (IpAddr, Instant)>>,
}

impl Removals {
    pub(super) fn record_response(&self, peer: u64, says_removed: bool) {
        let mut peers = self
            .rejected_by
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if says_removed {
            peers.insert(peer);
        } else {
            peers.remove(&peer);
        }
    }

    pub(crate) fn is_rejected(&self) -> bool {
        let peers = self
            .rejected_by
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        !peers.is_empty()
    }

    pub(super) fn record_caller(&self, member: u64, address: IpAddr) {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        callers.insert(member, (address, Instant::now()));
    }

    pub(crate) fn recent_callers(&self) -> Vec<(u64, IpAddr)> {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        callers.retain(|_, (_, at)| at.elapsed() < CALLER_TIMEOUT);
        callers
            .iter()
            .map(|(member, (address, _))| (*member, *address))
            .collect()
    }
}
