//! Streams the audit journal as server-sent events: all records, one category of records (a
//! `Family`), or those of one plan.
//!
//! An event's ID is its journal position, which is the same on every member. A client that loses
//! its connection can therefore resume on another member with `Last-Event-ID`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::journal::{Event, JournalCursor};
use aegis_updates_api::member::{Consistency, Order};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::family::Family;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::Plan;
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderValue, Response, header};
use futures_util::stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::journal::family;
use crate::control::watcher::Watcher;
use crate::http::call::Call;
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::middleware::{auth, freshness};
use crate::http::parameters::FAMILY;
use crate::http::route::{EVENTS, Respond, ResponseSpec, SchemaRef, routes};
use crate::http::state::{ApiState, WATCHERS_MAX, WATCHERS_PER_PRINCIPAL_MAX};

/// The number of records to read at a time.
const PAGE_SIZE: usize = 256;
/// The interval between keep-alive comments. A client switches to another member if it receives
/// nothing for much longer than this.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

routes! {
    GET "/plans/{id}/events" Viewer "Stream a plan's events" follow, query(&[]);
    GET "/journal/events" Viewer "Stream new journal records" follow_journal, query(&[FAMILY]);
    GET "/cache/events" Viewer "Stream cache invalidations" follow_cache, query(&[]);
}

/// A handler's response that streams events.
struct Events(EventStream);

/// The state of one open event stream.
struct EventStream {
    api: Arc<ApiState>,
    principal: Principal,
    /// The request's headers, which carry the token or the session cookie.
    headers: HeaderMap,
    /// The plan to follow. Without one, the stream has no end.
    plan: Option<PlanId>,
    family: Option<Family>,
    /// The position of the last record read: its log index and ordinal.
    after: Option<(u64, u32)>,
    /// Signals when this member applies a log entry.
    applied: Watcher,
    /// The events that are waiting to be sent.
    pending: VecDeque<Event>,
    /// Whether the plan's final event has been queued.
    ended: bool,
    /// When anything was last sent to the client.
    last_sent: Instant,
    /// Counts this stream against `WATCHERS_MAX` until it is dropped.
    _permit: [OwnedSemaphorePermit; 2],
}

/// Streams a plan's events, starting with its creation.
async fn follow(call: Call) -> Result<Events, Problem> {
    let plan = call.plan()?;
    // A plan that was just created through another member may not be applied here yet. The
    // linearizable read waits for it.
    let (state_read, _) = call.read_back().await?;
    let created = state_read.state.plan(plan)?.created_index;
    open_stream(call, Some(plan), None, created.checked_sub(1))
}

async fn follow_journal(call: Call) -> Result<Events, Problem> {
    let family = family(&call)?;
    stream_from_now(call, family).await
}

async fn follow_cache(call: Call) -> Result<Events, Problem> {
    stream_from_now(call, Some(Family::CacheInvalidated)).await
}

/// Streams records from now on, unless the request has `Last-Event-ID`.
async fn stream_from_now(call: Call, family: Option<Family>) -> Result<Events, Problem> {
    let (state_read, _) = call.read_back().await?;
    let applied_index = state_read.state.head.applied;
    open_stream(call, None, family, Some(applied_index))
}

/// Opens a stream that starts after `Last-Event-ID`, or else after the log index `after_index`.
fn open_stream(
    call: Call,
    plan: Option<PlanId>,
    family: Option<Family>,
    after_index: Option<u64>,
) -> Result<Events, Problem> {
    let last_event_id = parse_last_event_id(&call)?;
    let permit = call.api.acquire_watcher(&call.principal);
    let permit = permit.ok_or_else(|| {
        Kind::TooManyWatchers
            .problem(format!(
                "this member has reached its limit of {WATCHERS_MAX} event streams, or of {WATCHERS_PER_PRINCIPAL_MAX} for one caller"
            ))
            .retry_after(5)
    })?;
    Ok(Events(EventStream {
        applied: call.api.core.watch_applied(),
        headers: call.headers,
        api: call.api,
        principal: call.principal,
        plan,
        family,
        // The ordinal `u32::MAX` skips every record of that log entry.
        after: last_event_id.or_else(|| Some((after_index?, u32::MAX))),
        pending: VecDeque::new(),
        ended: false,
        last_sent: Instant::now(),
        _permit: permit,
    }))
}

impl Respond for Events {
    fn response_spec() -> ResponseSpec {
        ResponseSpec {
            statuses: &[200],
            media_type: EVENTS,
            body: SchemaRef::of::<Event>(),
            has_etag: false,
        }
    }

    fn respond(self) -> Response<Body> {
        let body_stream = stream::unfold(self.0, |mut event_stream| async move {
            let event = event_stream.next().await?;
            Some((Ok::<_, !>(event), event_stream))
        });
        let mut response = Response::new(Body::from_stream(body_stream));
        let headers = response.headers_mut();
        let content_type = HeaderValue::from_static(EVENTS);
        headers.insert(header::CONTENT_TYPE, content_type);
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }
}

impl EventStream {
    /// Returns the next event or keep-alive. Returns `None` to end the stream when the plan has
    /// ended and all its records were sent, the member is shutting down, or the caller's token or
    /// session is no longer valid.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                self.last_sent = Instant::now();
                return Some(Bytes::from(event.to_string()));
            }
            if self.ended {
                return None;
            }
            // If the stream has caught up and has nothing to send, wait for a new entry or the
            // keep-alive.
            if self.read_page().await? && self.pending.is_empty() {
                match timeout_at(self.last_sent + KEEP_ALIVE, self.applied.changed()).await {
                    Ok(Ok(())) => {}
                    // The member is shutting down.
                    Ok(Err(_)) => return None,
                    Err(_) => {
                        self.last_sent = Instant::now();
                        return Some(Bytes::from_static(b": keep-alive\n\n"));
                    }
                }
            }
        }
    }

    /// Queues the matching records from the next page of the journal. Returns true if the stream
    /// has caught up, and `None` if it must close.
    ///
    /// The state is dropped before every wait. It is copy-on-write, so holding it would make the
    /// next log entry copy it.
    async fn read_page(&mut self) -> Option<bool> {
        let core = Arc::clone(&self.api.core);
        freshness::check(&self.api, &self.principal).await.ok()?;
        // Check whether the plan has ended before reading the journal, so that its last records
        // cannot be missed.
        let final_status = {
            let state = core.read(Consistency::Local).await.ok()?.state;
            auth::check_still_valid(&self.api, &self.principal, &self.headers, &state)?;
            match self.plan {
                Some(id) => {
                    let status = &state.plans.get(&id)?.status;
                    status.is_final().then_some(status.name())
                }
                None => None,
            }
        };
        let records = core
            .journal(Order::Oldest, self.after, PAGE_SIZE)
            .await
            .ok()?;
        if let Some(last) = records.last() {
            self.after = Some((last.index, last.ordinal));
            let state = core.read(Consistency::Local).await.ok()?.state;
            // These records may be newer than the state that was checked above.
            auth::check_still_valid(&self.api, &self.principal, &self.headers, &state)?;
            let plan = self.plan.and_then(|id| state.plans.get(&id));
            let matching = records.iter().map(Arc::as_ref);
            let matching = matching.filter(|record| match plan {
                Some(plan) => belongs_to_plan(record, plan),
                None => self
                    .family
                    .is_none_or(|family| Family::from_fact(&record.fact) == Some(family)),
            });
            self.pending.extend(matching.map(Event::from));
        }
        let caught_up = records.len() < PAGE_SIZE;
        if let Some(status) = final_status.filter(|_| caught_up) {
            self.ended = true;
            self.pending.push_back(Event::end(status));
        }
        Some(caught_up)
    }
}

fn parse_last_event_id(call: &Call) -> Result<Option<(u64, u32)>, Problem> {
    let Some(header_value) = call.headers.get("last-event-id") else {
        return Ok(None);
    };
    let cursor = header_value
        .to_str()
        .unwrap_or_default()
        .parse::<JournalCursor>();
    let JournalCursor(index, ordinal) =
        cursor.map_err(|error| Kind::MalformedPlace.problem(format!("{error:#}")))?;
    Ok(Some((index, ordinal)))
}

/// Returns true if a record belongs in the plan's stream: it is about the plan, or it was recorded
/// during the plan and is about one of its nodes, leadership or an alarm.
fn belongs_to_plan(record: &Record, plan: &Plan) -> bool {
    let end_ms = plan.ended_wall_ms.unwrap_or(u64::MAX);
    // A record from a clock jump is dated too late, so its index and run time count too.
    let during_plan = record.index >= plan.created_index
        && record.wall_ms >= plan.created_wall_ms
        && (record.wall_ms <= end_ms || record.run_ms < plan.progressed_run_ms);
    // `about` returns the plan and the node that the record concerns, if any.
    match record.fact.about() {
        (Some(id), _) => id == plan.id,
        (None, Some(node)) => during_plan && plan.nodes.contains_key(node),
        (None, None) => {
            let is_cluster_event = matches!(
                record.fact,
                Fact::TermOpened { .. } | Fact::HandoffFailed { .. } | Fact::Alarm { .. }
            );
            during_plan && is_cluster_event
        }
    }
}
