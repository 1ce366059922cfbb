//! Routes that export this member's whole audit journal as a stream, and verify it.
//!
//! Each record's `chain` field is a hash of the record and the previous record's hash. Verification
//! recomputes these hashes, and compares the last one with the hash in the replicated state.

use std::pin::pin;
use std::sync::Arc;

use aegis_updates_api::journal;
use aegis_updates_api::journal::{JournalCursor, JournalVerification};
use aegis_updates_api::member::{Consistency, Order, StateRead};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::state::JournalHead;
use axum::body::Body;
use axum::http::Response;
use futures_util::stream::{self, Stream, TryStreamExt as _};

use crate::control::service::JournalError;
use crate::http::call::{Call, typed_response};
use crate::http::error::Problem;
use crate::http::middleware::{auth, freshness};
use crate::http::route::{Respond, ResponseSpec, SchemaRef, routes};

/// The number of records to read at a time.
const PAGE_SIZE: usize = 1_000;
const NDJSON: &str = "application/x-ndjson";

routes! {
    GET "/journal/export" Viewer "Export the journal as one record per line, oldest first" export;
    GET "/journal/verify" Viewer "Verify the hash chain of this member's journal" verify;
}

/// A streamed response with one JSON record per line.
struct Lines(Body);

impl Respond for Lines {
    fn response_spec() -> ResponseSpec {
        ResponseSpec {
            statuses: &[200],
            media_type: NDJSON,
            body: SchemaRef::of::<journal::Record>(),
            has_etag: false,
        }
    }

    fn respond(self) -> Response<Body> {
        typed_response(NDJSON, self.0)
    }
}

/// Streams pages of the records whose log index is in `first..=last`.
pub(crate) fn pages(
    call: &Call,
    first: u64,
    last: u64,
) -> impl Stream<Item = Result<Vec<Arc<Record>>, JournalError>> + use<> {
    let api = Arc::clone(&call.api);
    // A cursor is a log index and an ordinal. `u32::MAX` is past every record of the preceding
    // entry.
    let start_cursor = first.checked_sub(1).map(|index| (index, u32::MAX));
    stream::try_unfold(start_cursor, move |after| {
        let api = Arc::clone(&api);
        async move {
            let mut page = api.core.journal(Order::Oldest, after, PAGE_SIZE).await?;
            page.retain(|record| record.index <= last);
            let end = page.last().map(|record| (record.index, record.ordinal));
            Ok(end.map(|end| (page, Some(end))))
        }
    })
}

/// Exports the journal. If the member shuts down midway or the caller's access ends, the connection
/// is aborted, so that a partial export cannot be mistaken for a complete one.
async fn export(call: Call) -> Result<Lines, Problem> {
    let head = call.read().await?.state.head.journal.clone();
    let mut export_end = Some(head.chain);
    let records = pages(&call, 0, head.last_index).map_err(|error| error.to_string());
    let call = Arc::new(call);
    let records = records.and_then(move |page| {
        let call = Arc::clone(&call);
        async move {
            let page = check_access(&call).await.map(|()| page);
            page.ok_or_else(|| "the caller's access has ended".to_owned())
        }
    });
    let lines = records.map_ok(move |page| {
        let mut lines = Vec::new();
        for record in page {
            let line = journal::Record::from(&*record).export_line(export_end.take());
            lines.extend(line.into_bytes());
            lines.push(b'\n');
        }
        lines
    });
    Ok(Lines(Body::from_stream(lines)))
}

/// Returns `None` once a new request from this caller would be rejected.
async fn check_access(call: &Call) -> Option<()> {
    freshness::check(&call.api, &call.principal).await.ok()?;
    let state = call.api.core.read(Consistency::Local).await.ok()?.state;
    auth::check_still_valid(&call.api, &call.principal, &call.headers, &state)
}

async fn verify(call: Call) -> Result<JournalVerification, Problem> {
    loop {
        let StateRead { state, stale_ms } = call.read().await?;
        let head = &state.head.journal;
        let mut chain = ChainVerifier::default();
        let mut pages = pin!(pages(&call, 0, head.last_index));
        while let Some(page) = pages.try_next().await? {
            page.into_iter().for_each(|record| chain.add(record));
        }
        // Start again if the journal was pruned while it was being read.
        let current_state = call.api.core.read(Consistency::Local).await?.state;
        if current_state.head.journal.pruned == head.pruned {
            let broken = chain.broken(head);
            return Ok(JournalVerification {
                node: call.api.core.identity().node,
                intact: broken.is_none(),
                broken,
                records: chain.count,
                chain: head.chain,
                stale_ms,
            });
        }
    }
}

/// Verifies the hash chain incrementally, one record at a time.
#[derive(Default)]
struct ChainVerifier {
    count: u64,
    first: Option<Arc<Record>>,
    last: Option<Arc<Record>>,
    /// Whether the first record links to the initial hash, or to the hash that a prune recorded.
    has_valid_start: bool,
    first_break: Option<JournalCursor>,
}

impl ChainVerifier {
    fn add(&mut self, record: Arc<Record>) {
        let first = self.first.get_or_insert_with(|| Arc::clone(&record));
        // Check what the first record links to. That is the initial hash in an unpruned journal,
        // and otherwise the hash that a later `JournalPruned` record saved.
        let previous_hash = match &record.fact {
            Fact::JournalPruned { chain, .. } => Some(*chain),
            _ => (self.count == 0).then(|| JournalHead::default().chain),
        };
        self.has_valid_start |= previous_hash
            .is_some_and(|previous_hash| first.chain_hash(&previous_hash) == first.chain);
        // Every other record must link to its predecessor.
        let last = self.last.as_ref();
        if last.is_some_and(|last| record.chain_hash(&last.chain) != record.chain) {
            self.first_break.get_or_insert(cursor_of(&record));
        }
        self.count += 1;
        self.last = Some(record);
    }

    /// Describes where the chain is broken, or returns `None` if it is intact.
    fn broken(&self, head: &JournalHead) -> Option<String> {
        let first = self.first.as_ref().filter(|_| !self.has_valid_start);
        if let Some(position) = first.map(|first| cursor_of(first)).or(self.first_break) {
            return Some(format!(
                "record {position} was modified, or an earlier record is missing"
            ));
        }
        let initial_hash = JournalHead::default().chain;
        let end = self.last.as_ref().map_or(initial_hash, |last| last.chain);
        (end != head.chain).then(|| {
            "the journal does not end with the chain hash recorded in the Raft log".to_owned()
        })
    }
}

const fn cursor_of(record: &Record) -> JournalCursor {
    JournalCursor(record.index, record.ordinal)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds five records. The fourth records that the first was pruned.
    fn journal() -> (Vec<Record>, JournalHead) {
        let (mut records, mut head) = (Vec::<Record>::new(), JournalHead::default());
        for index in 1..=5 {
            let fact = match index {
                4 => Fact::JournalPruned {
                    through: 1,
                    chain: records[0].chain,
                },
                _ => Fact::MembershipClosed { done: true },
            };
            let mut record = Record {
                index,
                ordinal: 0,
                term: 1,
                run_ms: 0,
                wall_ms: 0,
                actor: "token anna".to_owned(),
                reason: None,
                fact,
                chain: head.chain,
                stored_fact: None,
            };
            head.chain = record.chain_hash(&head.chain);
            record.chain = head.chain;
            records.push(record);
        }
        (records, head)
    }

    /// Applies `corrupt` to a valid journal and returns the verification error, or "" if there is
    /// none.
    fn broken(corrupt: impl Fn(&mut Vec<Record>)) -> String {
        let ((mut records, head), mut chain) = (journal(), ChainVerifier::default());
        corrupt(&mut records);
        records
            .into_iter()
            .for_each(|record| chain.add(Arc::new(record)));
        chain.broken(&head).unwrap_or_default()
    }

    #[test]
    fn verify_detects_changed_and_missing_records_but_allows_pruning() {
        assert_eq!(broken(|_| {}), "");
        // Only the first record was pruned, so only it may be missing.
        assert_eq!(broken(|records| drop(records.remove(0))), "");
        assert!(broken(|records| drop(records.drain(..2))).starts_with("record 3.0"));
        assert!(broken(|records| drop(records.remove(2))).starts_with("record 4.0"));
        assert!(broken(|records| records[0].actor.clear()).starts_with("record 1.0"));
        assert!(broken(|records| records[2].actor.clear()).starts_with("record 3.0"));
        assert!(broken(|records| drop(records.pop())).contains("does not end"));
        assert!(broken(Vec::clear).contains("does not end"));
    }
}
