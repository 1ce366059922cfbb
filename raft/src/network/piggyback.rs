//! Skips commit-only replication requests under a steady write load.
//!
//! If the commit index advances and no entry is pending, openraft sends a request without entries. Requests to a
//! follower are sequential, so the next entry would wait one round trip behind it. Under steady writes, this module
//! waits briefly for the next request, which carries the commit index too, and sends only that one.

use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

use crate::types::Types;

/// The load is steady after this many requests with entries, each within `STEADY_GAP` of the
/// previous one.
const STEADY_AFTER: u32 = 16;
const STEADY_GAP: Duration = Duration::from_millis(20);
/// How long to wait for the next request. The last commit of a burst reaches a follower this much later.
const WAIT_MAX: Duration = Duration::from_millis(1);

type Request = AppendEntriesRequest<Types>;

/// Yields `requests` without the commit-only ones that can be skipped. Each request must start
/// where the previous one ended and carry an equal or higher commit index.
pub(super) fn skip_commit_only_requests(
    requests: impl Stream<Item = Request> + Unpin,
) -> impl Stream<Item = Request> {
    // `streak` counts requests with entries that arrived in quick succession.
    let initial = (requests.fuse(), 0_u32, Instant::now());
    stream::unfold(
        initial,
        |(mut requests, mut streak, mut last_entries_at)| async move {
            let mut request = requests.next().await?;
            if request.entries.is_empty()
                && streak >= STEADY_AFTER
                && let Ok(Some(next)) = timeout(WAIT_MAX, requests.next()).await
            {
                request = next;
            }
            if !request.entries.is_empty() {
                streak = if last_entries_at.elapsed() <= STEADY_GAP {
                    streak.saturating_add(1)
                } else {
                    0
                };
                last_entries_at = Instant::now();
            }
            Some((request, (requests, streak, last_entries_at)))
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, Entry, EntryPayload, LogId, Vote};

    #[tokio::test]
    async fn every_entry_and_the_last_commit_are_sent_in_fewer_requests() {
        let id = |index| LogId::new(CommittedLeaderId { term: 1, node: 1 }, index);
        let request = |committed, entries| Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(committed)),
            leader_commit: Some(id(committed)),
            entries,
        };
        // Each of the 100 writes produces a request with the entry and a commit-only request.
        let writes = (1..=100).flat_map(|index| {
            let entry = Entry {
                log_id: id(index),
                payload: EntryPayload::Blank,
            };
            [request(index - 1, vec![entry]), request(index, Vec::new())]
        });
        let mut sent = Box::pin(skip_commit_only_requests(
            stream::iter(writes).chain(stream::pending()),
        ));
        let (mut requests, mut entries) = (0, 0);
        // Read until the final commit arrives. Without skipping, 199 requests would precede it.
        while let Some(request) = sent
            .next()
            .await
            .filter(|request| request.leader_commit < Some(id(100)))
        {
            requests += 1;
            entries += request.entries.len();
        }
        assert_eq!(entries, 100);
        assert!(requests < 180, "{requests}");
    }
}
