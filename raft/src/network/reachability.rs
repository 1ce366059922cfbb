//! Tracks which peers are unreachable and why. It logs one message when a peer becomes unreachable
//! and one when it recovers. openraft retries up to twenty times a second, so its own message for
//! each attempt is filtered out of the log.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::mutex::MutexExt as _;

/// How long requests must fail before a peer counts as unreachable. A restarted or busy member
/// responds within this time.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

/// The peers whose latest request failed.
#[derive(Debug, Default)]
pub(super) struct Reachability(Mutex<BTreeMap<u64, Outage>>);

#[derive(Debug)]
struct Outage {
    since: Instant,
    is_logged: bool,
    last_error: String,
}

#[derive(Debug, PartialEq, Eq)]
enum Change {
    Unreachable,
    Reachable,
}

impl Reachability {
    /// Records the outcome of a request to `member`. `error` is `None` on success.
    pub(super) fn record(&self, member: u64, error: Option<&dyn fmt::Display>) {
        let last_error = error.map(ToString::to_string);
        match (self.update(member, last_error), error) {
            (Some(Change::Unreachable), Some(error)) => {
                tracing::warn!(member, %error, "member is unreachable");
            }
            (Some(Change::Reachable), _) => tracing::info!(member, "member is reachable again"),
            _ => {}
        }
    }

    /// Returns the latest error for the peer in `members` with the longest outage.
    pub(super) fn reason(&self, members: &[u64]) -> Option<String> {
        let outages = self.0.locked();
        let selected = members.iter().filter_map(|member| outages.get(member));
        let unreachable = selected.filter(|outage| outage.is_logged);
        let longest = unreachable.min_by_key(|outage| outage.since);
        longest.map(|outage| outage.last_error.clone())
    }

    fn update(&self, member: u64, failure: Option<String>) -> Option<Change> {
        let mut outages = self.0.locked();
        let Some(last_error) = failure else {
            return outages
                .remove(&member)?
                .is_logged
                .then_some(Change::Reachable);
        };
        let outage = outages.entry(member).or_insert_with(|| Outage {
            since: Instant::now(),
            is_logged: false,
            last_error: String::new(),
        });
        outage.last_error = last_error;
        let became_unreachable = !outage.is_logged && outage.since.elapsed() >= UNREACHABLE_AFTER;
        outage.is_logged |= became_unreachable;
        became_unreachable.then_some(Change::Unreachable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_and_recovery_are_each_logged_once() {
        let reachability = Reachability::default();
        let record_request =
            |failed: bool| reachability.update(2, failed.then(|| "refused".to_owned()));
        // Short outages are not reported.
        assert_eq!([true, false].map(record_request), [None, None]);
        assert_eq!(record_request(true), None);
        assert_eq!(reachability.reason(&[2]), None);
        // Backdate the outage, so that the next failure crosses the threshold.
        reachability.0.lock().unwrap().get_mut(&2).unwrap().since -= UNREACHABLE_AFTER;
        assert_eq!(record_request(true), Some(Change::Unreachable));
        assert_eq!(reachability.reason(&[2]).as_deref(), Some("refused"));
        assert_eq!(reachability.reason(&[1, 3]), None);
        let changes = [true, false, false].map(record_request);
        assert_eq!(changes, [None, Some(Change::Reachable), None]);
    }
}
