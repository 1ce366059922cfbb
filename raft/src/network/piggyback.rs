//! After each commit a follower gets a request without entries, which only says so. Under steady writes the next entry would
//! wait behind it, though it says the same: then that request is left out.

use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

use crate::types::Types;

/// Writes are steady after so many requests with entries, each so soon after the one before.
const STEADY_AFTER: u32 = 16;
const STEADY_GAP: Duration = Duration::from_millis(20);
/// For the next entry. So much later a follower hears of the last commit of a burst.
const WAIT_MAX: Duration = Duration::from_millis(1);

type Request = AppendEntriesRequest<Types>;

/// Each of `requests` goes on where the one before it ended, and knows of no fewer commits.
pub(super) fn piggybacked(
    requests: impl Stream<Item = Request> + Unpin,
) -> impl Stream<Item = Request> {
    let begin = (requests.fuse(), 0_u32, Instant::now());
    stream::unfold(begin, |(mut requests, mut row, mut last)| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty()
            && row >= STEADY_AFTER
            && let Ok(Some(next)) = timeout(WAIT_MAX, requests.next()).await
        {
            request = next;
        }
        if !request.entries.is_empty() {
            row = if last.elapsed() <= STEADY_GAP {
                row.saturating_add(1)
            } else {
                0
            };
            last = Instant::now();
        }
        Some((request, (requests, row, last)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Elected, Entry, EntryPayload, LogId, Vote};

    #[tokio::test]
    async fn every_entry_and_the_last_commit_are_sent_in_fewer_requests() {
        let id = |index| LogId::new(Elected { term: 1, node: 1 }, index);
        let request = |committed, entries| Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(committed)),
            leader_commit: Some(id(committed)),
            entries,
        };
        let writes = (1..=100).flat_map(|index| {
            let entry = Entry {
                log_id: id(index),
                payload: EntryPayload::Blank,
            };
            [request(index - 1, vec![entry]), request(index, Vec::new())]
        });
        let mut sent = Box::pin(piggybacked(stream::iter(writes).chain(stream::pending())));
        let (mut requests, mut entries) = (0, 0);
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
