//! Logs one message when a peer becomes unreachable and one when it recovers. openraft retries up
//! to twenty times a second, so its own message for each attempt is filtered out of the log.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long requests must fail before a peer counts as unreachable. A restarted or busy member
/// responds within this time.
const LOST_AFTER: Duration = Duration::from_secs(2);

/// The peers whose latest request failed.
#[derive(Debug, Default)]
pub(super) struct Contacts(Mutex<BTreeMap<u64, Silence>>);

#[derive(Debug)]
struct Silence {
    since: Instant,
    is_told: bool,
    why: String,
}

#[derive(Debug, PartialEq, Eq)]
enum Change {
    Lost,
    Back,
}

impl Contacts {
    /// Records the outcome of a request to `member`. `error` is `None` on success.
    pub(super) fn note(&self, member: u64, error: Option<&dyn fmt::Display>) {
        let why = error.map(ToString::to_string);
        match (self.change(member, why), error) {
            (Some(Change::Lost), Some(error)) => {
                tracing::warn!(member, %error, "member is unreachable");
            }
            (Some(Change::Back), _) => tracing::info!(member, "member is reachable again"),
            _ => {}
        }
    }

    /// Returns the latest error for the peer that has been unreachable the longest.
    pub(super) fn reason(&self) -> Option<String> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let lost = all.values().filter(|silence| silence.is_told);
        let longest = lost.min_by_key(|silence| silence.since);
        longest.map(|silence| silence.why.clone())
    }

    fn change(&self, member: u64, silent: Option<String>) -> Option<Change> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(why) = silent else {
            return all.remove(&member)?.is_told.then_some(Change::Back);
        };
        let silence = all.entry(member).or_insert_with(|| Silence {
            since: Instant::now(),
            is_told: false,
            why: String::new(),
        });
        silence.why = why;
        let is_lost = !silence.is_told && silence.since.elapsed() >= LOST_AFTER;
        silence.is_told |= is_lost;
        is_lost.then_some(Change::Lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silence_is_told_once_and_so_is_its_end() {
        let contacts = Contacts::default();
        let change = |is_silent: bool| contacts.change(2, is_silent.then(|| "refused".to_owned()));
        assert_eq!([true, false].map(change), [None, None]);
        assert_eq!(change(true), None);
        assert_eq!(contacts.reason(), None);
        contacts.0.lock().unwrap().get_mut(&2).unwrap().since -= LOST_AFTER;
        assert_eq!(change(true), Some(Change::Lost));
        assert_eq!(contacts.reason().as_deref(), Some("refused"));
        let told = [true, false, false].map(change);
        assert_eq!(told, [None, Some(Change::Back), None]);
    }
}
