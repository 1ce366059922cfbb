//! Compares regular samples of a node, to find the periods in which a peer may have given up on a write that
//! it was replicating. An Aegis peer makes three attempts, and never sends the write again.
//!
//! - In an *outage*, neither the database nor the listener was there to receive the write.
//!   `missed_writes` later decides whether the outage was harmless.
//! - In a *stall*, the database's port was open, but the database did not respond.

use serde::{Deserialize, Serialize};

use super::note::Note;

/// How long after its first attempt a peer begins its third and last. Each attempt waits 5 s.
const LAST_ATTEMPT_MS: u64 = 10_000;
/// When a peer's last attempt times out.
const GIVES_UP_MS: u64 = 15_000;
/// The time between two samples adds at most this much to a stall. A longer gap means that the daemon itself
/// was not running, and the database may have responded meanwhile.
const SAMPLE_GAP_MAX_MS: u64 = 2_000;

/// One observation of a node that peers replicate to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    pub at_ms: u64,
    pub receivers: Receivers,
    /// Firewall rules send every replicated write to the listener, even if the database's port is open.
    pub is_diverted: bool,
    /// How long the latest health probe waited, if it got no response.
    pub unanswered_ms: Option<u64>,
}

/// The processes that can receive a write. Each number is an ID that changes when its process is
/// replaced, so two samples show whether the same process was there throughout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receivers {
    /// `None` while the database's port is closed.
    pub database: Option<u64>,
    pub listener: Option<u64>,
}

/// Compares successive samples of a node during a plan. It is stored, so it also finds a restart of the
/// database that happened while no daemon ran.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watch {
    last: Option<Receivers>,
    /// `observe` has already returned a note for the current outage or stall.
    is_noted: bool,
    #[serde(skip)]
    stall: Option<Stall>,
}

/// A stall that was still going on at the last sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stall {
    sampled_ms: u64,
    /// How long the database had not responded by `sampled_ms`.
    length_ms: u64,
}

impl Stall {
    fn length_at(self, at_ms: u64) -> u64 {
        self.length_ms + at_ms.saturating_sub(self.sampled_ms).min(SAMPLE_GAP_MAX_MS)
    }
}

impl Watch {
    /// Whether the database's port was closed at the last sample.
    pub fn is_down(&self) -> bool {
        self.last.is_some_and(|it| it.database.is_none())
    }

    /// Returns a note, once per outage, if a peer may have given up on a write since the last sample:
    ///
    /// - `Down`, if neither one database process nor one listener was there for the whole interval.
    /// - `Hung`, if the database has left probes unanswered for so long that a peer has no attempt left.
    pub fn observe(&mut self, sample: Sample) -> Option<Note> {
        let now = sample.receivers;
        let last = self.last.replace(now).unwrap_or(now);
        let stayed_open = now.database.is_some() && now.database == last.database;
        let listener_stayed = now.listener.is_some() && now.listener == last.listener;
        let reaches_same_database = stayed_open && !sample.is_diverted;

        // The stall's length up to now. It counts even if this sample ends the stall.
        let stalled_ms = self.stall.map(|stall| stall.length_at(sample.at_ms));
        self.stall = match sample.unanswered_ms {
            Some(waited_ms) if reaches_same_database => Some(Stall {
                sampled_ms: sample.at_ms,
                length_ms: stalled_ms.unwrap_or(waited_ms),
            }),
            _ => None,
        };
        // Suppose that a peer sent a write when the stall began, 12 s ago, so its last attempt is waiting.
        // The same process can still respond in time. But if that process has exited or the listener has
        // taken over, the attempt was cut off, and the write is lost.
        let limit_ms = if reaches_same_database {
            GIVES_UP_MS
        } else {
            LAST_ATTEMPT_MS
        };
        let note = if !stayed_open && !listener_stayed {
            Some(Note::Down)
        } else if let Some(for_ms) = stalled_ms
            && for_ms >= limit_ms
        {
            Some(Note::Hung { for_ms })
        } else {
            None
        };
        let was_noted = std::mem::replace(&mut self.is_noted, note.is_some());
        if was_noted { None } else { note }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a second. A letter names a process, and `-` is none. In upper case, the
    /// database does not respond, or the listener diverts. A space is a second without a sample.
    fn watch(database: &str, listener: &str) -> Vec<Note> {
        let id = |it: u8| (it != b'-').then_some(it.to_ascii_lowercase().into());
        let seconds = (0..).zip(database.bytes().zip(listener.bytes().cycle()));
        let samples = seconds.filter(|(_, (database, _))| *database != b' ');
        let samples = samples.map(|(second, (database, listener))| Sample {
            at_ms: second * 1000,
            receivers: Receivers {
                database: id(database),
                listener: id(listener),
            },
            is_diverted: listener.is_ascii_uppercase(),
            unanswered_ms: (!database.is_ascii_lowercase()).then_some(0),
        });
        let mut watch = Watch::default();
        samples.filter_map(|sample| watch.observe(sample)).collect()
    }

    #[test]
    fn only_unprotected_outages_are_noted() {
        let hung = |for_ms| vec![Note::Hung { for_ms }];
        for (database, listener, expected) in [
            ("aaaa", "-", vec![]),
            ("a--b", "xxXX", vec![]),
            ("aaa-b", "X-YYY", vec![]),
            ("a  b", "x", vec![]),
            ("a--b", "-", vec![Note::Down]),
            ("a--b", "XXYY", vec![Note::Down]),
            ("a  b", "x--y", vec![Note::Down]),
            ("--a", "-xx", vec![Note::Down]),
            ("a-bb-c", "-", vec![Note::Down, Note::Down]),
            ("aAAAAAAAAAAAAAAaAAAa", "x", vec![]),
            ("aAAAAAAAAAAAAAAAAAAa", "x", hung(15_000)),
            ("aAAAAAAAAAAAAAAAAAAa", "X", vec![]),
            ("aA                 a", "x", vec![]),
            ("aAAAAAAAAA-b", "x", vec![]),
            ("aAAAAAAAAAA-b", "x", hung(10_000)),
            ("aAAAAAAAAAAAA", "xxxxxxxxxxxXX", hung(10_000)),
        ] {
            assert_eq!(watch(database, listener), expected, "{database} {listener}");
        }
    }
}
