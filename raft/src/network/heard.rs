//! Tracks a follower's contact with the leader, and derives the adaptive election timeout from it.
//!
//! Heartbeats arrive late when either host is busy. A follower that treated every late heartbeat as
//! a leader failure would cause endless elections, so the timeout grows with the recent gaps
//! between the leader's messages.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::types::Ballot;

/// The election timeout is this multiple of the longest recent gap.
const LONGEST_TIMES: u32 = 3;
/// A gap counts as recent during its own window and the next one.
const WINDOW: Duration = Duration::from_secs(60);
/// Caps the timeout, so that members attempt an election before the quorum is reported as lost.
const PATIENCE_MAX: Duration = Duration::from_secs(3);

/// The contact state, shared between the request handlers and the election timer.
#[derive(Clone, Default)]
pub(crate) struct Heard {
    voice: Arc<Mutex<Option<Voice>>>,
    hung_up: Arc<Notify>,
}

struct Voice {
    leader: Ballot,
    at: Instant,
    /// The leader's process has exited: its port refuses connections.
    gone: bool,
    /// The longest gaps between this leader's messages, in the previous window and in the current
    /// one.
    longest_before: Duration,
    longest: Duration,
    since: Instant,
}

impl Heard {
    /// Records a message from `leader`.
    pub(super) fn mark(&self, leader: Ballot) {
        self.mark_at(leader, Instant::now());
    }

    fn mark_at(&self, leader: Ballot, now: Instant) {
        let mut voice = self.voice();
        match &mut *voice {
            Some(voice) if voice.leader == leader => voice.again(now),
            // Start over for a new leader. The time without a leader is not one of its gaps.
            _ => {
                *voice = Some(Voice {
                    leader,
                    at: now,
                    gone: false,
                    longest_before: Duration::ZERO,
                    longest: Duration::ZERO,
                    since: now,
                });
            }
        }
    }

    /// Returns the time since the last message from a leader.
    pub(crate) fn age(&self) -> Option<Duration> {
        self.voice().as_ref().map(|voice| voice.at.elapsed())
    }

    /// Returns the vote of the last leader that sent a message.
    pub(crate) fn leader(&self) -> Option<Ballot> {
        self.voice().as_ref().map(|voice| voice.leader)
    }

    /// Called when a connection from `member` closes.
    pub(super) fn ended(&self, member: u64) {
        if self.leader().is_some_and(|leader| leader.node == member) {
            self.hung_up.notify_one();
        }
    }

    /// Waits until a connection from the leader closes. The leader may still have other connections
    /// or open new ones.
    pub(crate) async fn hung_up(&self) {
        self.hung_up.notified().await;
    }

    /// Records that the leader's process has exited. Returns false if that was already recorded or
    /// the leader has changed.
    pub(crate) fn lose(&self, leader: Ballot) -> bool {
        let mut voice = self.voice();
        let voice = voice.as_mut().filter(|voice| voice.leader == leader);
        voice.is_some_and(|voice| !std::mem::replace(&mut voice.gone, true))
    }

    fn voice(&self) -> MutexGuard<'_, Option<Voice>> {
        self.voice.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how long to wait after the leader's last message before allowing an election. The
    /// result is at least `lease`, except that it is zero once the leader's process has exited.
    pub(crate) fn patience(&self, lease: Duration) -> Duration {
        let voice = self.voice();
        if voice.as_ref().is_some_and(|voice| voice.gone) {
            return Duration::ZERO;
        }
        let longest = voice.as_ref().map_or(Duration::ZERO, |voice| {
            voice.longest.max(voice.longest_before)
        });
        lease.max((longest * LONGEST_TIMES).min(PATIENCE_MAX))
    }
}

impl Voice {
    fn again(&mut self, now: Instant) {
        let pause = now - self.at;
        self.at = now;
        self.gone = false;
        if now - self.since > WINDOW {
            (self.longest_before, self.longest, self.since) = (self.longest, pause, now);
        } else {
            self.longest = self.longest.max(pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(300);

    /// Records `times` messages from the leader of `term`, `every_ms` apart, and returns the
    /// resulting election timeout.
    fn hears(heard: &Heard, now: &mut Instant, term: u64, every_ms: u64, times: u64) -> Duration {
        let leader = Ballot {
            term,
            node: 1,
            committed: true,
        };
        for _ in 0..times {
            *now += Duration::from_millis(every_ms);
            heard.mark_at(leader, *now);
        }
        heard.patience(LEASE)
    }

    #[test]
    fn patience_grows_with_a_leaders_pauses_and_goes_when_they_do() {
        let (heard, mut now) = (Heard::default(), Instant::now());
        assert_eq!(heard.patience(LEASE), LEASE);
        assert_eq!(hears(&heard, &mut now, 1, 50, 100), LEASE, "a quiet host");
        assert_eq!(hears(&heard, &mut now, 1, 400, 1), LEASE * 4);
        assert_eq!(hears(&heard, &mut now, 1, 59_000, 1), PATIENCE_MAX);
        assert_eq!(hears(&heard, &mut now, 1, 50, 1), PATIENCE_MAX);
        let later = hears(&heard, &mut now, 1, 50, 2_500);
        assert_eq!(later, LEASE, "two minutes later");
    }

    #[test]
    fn a_leader_whose_process_has_ended_is_lost_once_and_until_it_speaks() {
        let (heard, mut now) = (Heard::default(), Instant::now());
        hears(&heard, &mut now, 1, 50, 2);
        let leader = heard.leader().unwrap();
        assert_eq!([1, 2].map(|_| heard.lose(leader)), [true, false]);
        assert_eq!(heard.patience(LEASE), Duration::ZERO);
        assert_eq!(hears(&heard, &mut now, 1, 50, 1), LEASE);
        assert_eq!(hears(&heard, &mut now, 2, 50, 1), LEASE);
        assert!(!heard.lose(leader), "the leader has changed");
    }

    #[test]
    fn an_election_is_no_pause_of_the_leader_that_it_made() {
        let (heard, mut now) = (Heard::default(), Instant::now());
        hears(&heard, &mut now, 1, 50, 2);
        assert_eq!(hears(&heard, &mut now, 2, 900, 1), LEASE);
    }
}
