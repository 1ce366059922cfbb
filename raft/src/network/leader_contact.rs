//! Tracks a follower's contact with the leader, and derives the adaptive election timeout from it.
//!
//! Heartbeats arrive late when either host is busy. A follower that treated every late heartbeat as
//! a leader failure would cause endless elections, so the timeout grows with the recent gaps
//! between the leader's messages.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::mutex::MutexExt as _;
use crate::types::VoteRecord;

/// The election timeout is this multiple of the longest recent gap.
const GAP_MULTIPLIER: u32 = 3;
/// A gap counts as recent during its own window and the next one.
const WINDOW: Duration = Duration::from_secs(60);
/// Caps the timeout, so that members attempt an election before the quorum is reported as lost.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// The contact state, shared between the request handlers and the election timer.
#[derive(Clone, Default)]
pub(crate) struct LeaderContact {
    state: Arc<Mutex<Option<ContactState>>>,
    disconnected: Arc<Notify>,
}

struct ContactState {
    /// The leader's vote, which identifies its member ID and term.
    leader: VoteRecord,
    last_message_at: Instant,
    /// The leader's process has exited: its port refuses connections.
    exited: bool,
    /// The longest gaps between this leader's messages, in the previous window and in the current
    /// one.
    previous_longest_gap: Duration,
    longest_gap: Duration,
    window_start: Instant,
}

impl LeaderContact {
    /// Records a message from `leader`.
    pub(super) fn record(&self, leader: VoteRecord) {
        self.record_at(leader, Instant::now());
    }

    fn record_at(&self, leader: VoteRecord, now: Instant) {
        let mut state = self.state.locked();
        match &mut *state {
            Some(state) if state.leader == leader => state.record_message(now),
            // Start over for a new leader. The time without a leader is not one of its gaps.
            _ => {
                *state = Some(ContactState {
                    leader,
                    last_message_at: now,
                    exited: false,
                    previous_longest_gap: Duration::ZERO,
                    longest_gap: Duration::ZERO,
                    window_start: now,
                });
            }
        }
    }

    /// Returns the time since the last message from a leader.
    pub(crate) fn age(&self) -> Option<Duration> {
        self.state
            .locked()
            .as_ref()
            .map(|state| state.last_message_at.elapsed())
    }

    /// Returns the vote of the last leader that sent a message.
    pub(crate) fn leader(&self) -> Option<VoteRecord> {
        self.state.locked().as_ref().map(|state| state.leader)
    }

    /// Called when a connection from `member` closes.
    pub(super) fn connection_closed(&self, member: u64) {
        if self.leader().is_some_and(|leader| leader.node == member) {
            self.disconnected.notify_one();
        }
    }

    /// Waits until a connection from the leader closes. The leader may still have other connections
    /// or open new ones.
    pub(crate) async fn disconnected(&self) {
        self.disconnected.notified().await;
    }

    /// Records that the leader's process has exited. Returns false if that was already recorded or
    /// the leader has changed.
    pub(crate) fn mark_exited(&self, leader: VoteRecord) -> bool {
        let mut state = self.state.locked();
        let state = state.as_mut().filter(|state| state.leader == leader);
        state.is_some_and(|state| !std::mem::replace(&mut state.exited, true))
    }

    /// Returns how long to wait after the leader's last message before allowing an election. The
    /// result is at least `lease`, except that it is zero once the leader's process has exited.
    pub(crate) fn election_timeout(&self, lease: Duration) -> Duration {
        let state = self.state.locked();
        if state.as_ref().is_some_and(|state| state.exited) {
            return Duration::ZERO;
        }
        let longest = state.as_ref().map_or(Duration::ZERO, |state| {
            state.longest_gap.max(state.previous_longest_gap)
        });
        lease.max((longest * GAP_MULTIPLIER).min(ELECTION_TIMEOUT_MAX))
    }
}

impl ContactState {
    fn record_message(&mut self, now: Instant) {
        let gap = now - self.last_message_at;
        self.last_message_at = now;
        self.exited = false;
        if now - self.window_start > WINDOW {
            (
                self.previous_longest_gap,
                self.longest_gap,
                self.window_start,
            ) = (self.longest_gap, gap, now);
        } else {
            self.longest_gap = self.longest_gap.max(gap);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(300);

    /// Records `times` messages from the leader of `term`, `interval_ms` apart, and returns the
    /// resulting election timeout.
    fn receive_messages(
        contact: &LeaderContact,
        now: &mut Instant,
        term: u64,
        interval_ms: u64,
        count: u64,
    ) -> Duration {
        let leader = VoteRecord {
            term,
            node: 1,
            committed: true,
        };
        for _ in 0..count {
            *now += Duration::from_millis(interval_ms);
            contact.record_at(leader, *now);
        }
        contact.election_timeout(LEASE)
    }

    #[test]
    fn election_timeout_follows_recent_gaps() {
        let (contact, mut now) = (LeaderContact::default(), Instant::now());
        assert_eq!(contact.election_timeout(LEASE), LEASE);
        assert_eq!(
            receive_messages(&contact, &mut now, 1, 50, 100),
            LEASE,
            "regular heartbeats must not extend the timeout"
        );
        // One gap of 400 ms gives three times that, which is four leases.
        assert_eq!(receive_messages(&contact, &mut now, 1, 400, 1), LEASE * 4);
        assert_eq!(
            receive_messages(&contact, &mut now, 1, 59_000, 1),
            ELECTION_TIMEOUT_MAX
        );
        assert_eq!(
            receive_messages(&contact, &mut now, 1, 50, 1),
            ELECTION_TIMEOUT_MAX
        );
        let later = receive_messages(&contact, &mut now, 1, 50, 2_500);
        assert_eq!(
            later, LEASE,
            "long gaps must be forgotten after two minutes"
        );
    }

    #[test]
    fn exited_flag_is_set_once_and_cleared_by_a_message() {
        let (contact, mut now) = (LeaderContact::default(), Instant::now());
        receive_messages(&contact, &mut now, 1, 50, 2);
        let leader = contact.leader().unwrap();
        assert_eq!([1, 2].map(|_| contact.mark_exited(leader)), [true, false]);
        assert_eq!(contact.election_timeout(LEASE), Duration::ZERO);
        assert_eq!(receive_messages(&contact, &mut now, 1, 50, 1), LEASE);
        assert_eq!(receive_messages(&contact, &mut now, 2, 50, 1), LEASE);
        assert!(!contact.mark_exited(leader), "the leader has changed");
    }

    #[test]
    fn election_time_does_not_count_as_a_gap() {
        let (contact, mut now) = (LeaderContact::default(), Instant::now());
        receive_messages(&contact, &mut now, 1, 50, 2);
        assert_eq!(receive_messages(&contact, &mut now, 2, 900, 1), LEASE);
    }
}
