//! Follows a plan until it ends or needs an operator, switching to another endpoint if a member
//! becomes unreachable.
//!
//! On a terminal, the status screen is redrawn every second. Otherwise, each journal event is
//! printed as a line. Progress goes to stderr, and the final result to stdout.
//!
//! A journal record holds one `Fact`, such as a change of a node's status. `json_events` prints the
//! records to stdout as JSON lines instead of showing progress.

use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::Duration;

use aegis_updates_api::client::Error;
use aegis_updates_api::journal::{Event, JournalCursor, Record};
use aegis_updates_api::outcome::PlanOutcome;
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::{PlanResponse, PlanWriteResponse};
use aegis_updates_api::summary::Summary;
use aegis_updates_cluster::advice::wait::Wait;
use aegis_updates_cluster::advice::wait_reasons::{
    DATA_LOSS_PENDING, OUT_OF_ROTATION, ROLLBACK_FAILED,
};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::progress::Step;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::json;
use sse_stream::{Sse, SseByteStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::receipt::concerns;
use super::{findings, receipt, saved_lists};
use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::output::term::{erase, note, remark};
use crate::output::{plan, records, report, status, term};
use crate::session::{CommandResult, Session};
use crate::{journal_pages, output};

/// Delay before reconnecting to the next member after an event stream ends or fails.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);
/// Interval between redraws of the status screen.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
/// An event stream is abandoned after this long without data. A healthy member sends a keep-alive
/// every few seconds.
const STREAM_TIMEOUT: Duration = Duration::from_secs(15);
/// After this long without output, print what the plan is waiting for.
const QUIET_INTERVAL: Duration = Duration::from_secs(30);
/// How long to wait, and how often to ask, for the health samples after a plan ends.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The same if a host is starting its previous binary again, after a failed rollback.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(15);
/// The same if a drain has ended, and its database may still be starting. `--timeout` replaces it.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);
/// The command fails if no member responds for this long.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Follows a plan and returns its exit code. `expected` is the final status that counts as success.
pub(crate) async fn watch(session: &Session, id: &str, expected: PlanStatus) -> CommandResult {
    run(session, id, expected, EventPrinter::default()).await
}

/// Posts a request that acts on a plan, then follows the plan in the response. Events from before
/// the request are not printed.
///
/// `expected` derives the final status that counts as success from the response.
pub(crate) async fn post_and_watch(
    session: &Session,
    request: impl Future<Output = Result<PlanWriteResponse, Error>>,
    expected: impl FnOnce(&PlanWriteResponse) -> PlanStatus,
) -> CommandResult {
    let last = journal_pages::newest(session).await.unwrap_or_default();
    // The request is not sent until it is awaited, so all of its events follow `last`.
    let response = request.await?;
    let printer = EventPrinter {
        last,
        ..EventPrinter::default()
    };
    let id = response.plan.id().to_string();
    run(session, &id, expected(&response), printer).await
}

/// Follows a plan and prints each event to stdout as a line of JSON.
pub(crate) async fn json_events(session: &Session, id: &str) -> CommandResult {
    let printer = EventPrinter {
        json_lines: true,
        ..EventPrinter::default()
    };
    run(session, id, PlanStatus::Completed, printer).await
}

/// Follows a plan until it stops, `--timeout` expires or the user presses Ctrl-C, then prints the
/// result.
async fn run(
    session: &Session,
    id: &str,
    expected: PlanStatus,
    mut printer: EventPrinter,
) -> CommandResult {
    let deadline = session
        .globals
        .timeout
        .map(|timeout| Instant::now() + timeout.as_duration());
    // A failed or stale response is not conclusive here. `follow` retries such requests.
    let initial = plan_response(session, id).await;
    printer.formatter.is_hard_fork = initial.as_ref().is_ok_and(|it| it.plan.strategy.hard_fork);
    if let Ok(initial) = initial
        && initial.stale_ms.is_none()
        && initial.plan.status == PlanStatus::Pending
    {
        note!(
            "{id} has not started. To see what it is waiting for, run `aegis-updates explain {id}`"
        );
        return Ok(Exit::NeedsOperator);
    }
    let timed_out = async {
        match deadline {
            Some(deadline) => sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    };
    let json_events = printer.json_lines;
    tokio::select! {
        // Poll Ctrl-C first, so that the signal handler is installed before any line is printed.
        biased;
        _ = tokio::signal::ctrl_c() => {
            note!("detached; the plan is still running. To reattach, run `aegis-updates watch {id}`");
            Ok(Exit::StillRunning)
        }
        outcome = follow(session, id, printer) => {
            let mut plan_response = outcome?;
            let is_table = !json_events && session.globals.output == Format::Table;
            if is_table && findings::awaits_review(&plan_response.plan) {
                findings::print_pause(&plan_response.plan);
                return Ok(Exit::of_outcome(plan_response.plan.outcome, expected));
            }
            let (summary, ()) = tokio::join!(
                settled_summary(session, &plan_response.plan, deadline),
                saved_lists::await_restored(session, &plan_response.plan),
            );
            // Meanwhile, a host may have found a loss, or withdrawn one that was pending.
            if may_change_losses(&plan_response.plan)
                && let Ok(settled) = session.client.plan(id).await
            {
                plan_response = settled;
            }
            let exit = Exit::of_outcome(plan_response.plan.outcome, expected);
            super::excerpts::print_for_plan(session, &plan_response.plan).await;
            if !is_table {
                findings::note_pause(&plan_response.plan);
                note_failed_rollback(&plan_response.plan, summary.as_ref());
            }
            if !is_table && let Some(text) = receipt::still_out(&plan_response.plan, summary.as_ref()) {
                note!("{text}");
            }
            if !is_table && let Some(text) = receipt::pause_outlook(&plan_response.plan, summary.as_ref()) {
                note!("{text}");
            }
            if is_table {
                output::line(&receipt::receipt(&plan_response.plan, summary.as_ref()).join("\n"));
            } else if !json_events {
                plan::print_response(session, &plan_response);
            }
            report_losses(&plan_response.plan, exit);
            Ok(exit)
        }
        () = timed_out => {
            note!("timed out; the plan is still running. To reattach, run `aegis-updates watch {id}`");
            Ok(Exit::StillRunning)
        }
    }
}

/// Whether the plan has ended, and its hosts may not have reached their verdict on its losses.
fn may_change_losses(plan: &Plan) -> bool {
    receipt::is_ended_drain(plan) || plan.ended_at.is_some() && !plan.losses.is_empty()
}

/// Prints progress until the plan ends or needs an operator, and returns the plan's state at that
/// point.
async fn follow(
    session: &Session,
    id: &str,
    printer: EventPrinter,
) -> Result<PlanResponse, Failure> {
    if std::io::stderr().is_terminal() && !printer.json_lines {
        redraw(session, id).await
    } else {
        read_events(session, id, printer).await
    }
}

/// Tracks a period in which no member responds. Holds the time of its first failed request.
#[derive(Default)]
struct Outage(Option<Instant>);

impl Outage {
    /// Records a failed request. Returns the error if it is a permanent rejection, or if no member
    /// has responded for `OUTAGE_TIMEOUT`.
    fn tolerate(&mut self, error: Error) -> Result<(), Failure> {
        // 429 (rate limited) and 503 (unavailable) are temporary.
        let is_permanent =
            matches!(&error, Error::Refused(refused) if !matches!(refused.status, 429 | 503));
        let since = self.0.get_or_insert_with(Instant::now);
        if is_permanent || since.elapsed() > OUTAGE_TIMEOUT {
            Err(error.into())
        } else {
            Ok(())
        }
    }
}

/// Polls the plan and redraws the status screen until the plan stops running.
async fn redraw(session: &Session, id: &str) -> Result<PlanResponse, Failure> {
    let mut screen = Screen::default();
    let mut outage = Outage::default();
    loop {
        let poll = async {
            let plan_response = plan_response(session, id).await?;
            let summary: Summary = session.client.summary().await?;
            Ok::<_, Error>((plan_response, summary))
        };
        match poll.await {
            Ok((plan_response, summary)) => {
                outage = Outage::default();
                if !is_running(&plan_response.plan) {
                    screen.clear();
                    return Ok(plan_response);
                }
                if let Some(text) = findings::take(&plan_response.plan) {
                    screen.clear();
                    remark(&text);
                }
                screen.draw(&status::screen(&summary, status::is_coloured()));
            }
            Err(error) => {
                outage.tolerate(error)?;
                session.client.next_member();
            }
        }
        sleep(REDRAW_INTERVAL).await;
    }
}

/// A region of the terminal that is redrawn in place. Holds the number of lines last drawn.
#[derive(Default)]
struct Screen(usize);

impl Screen {
    /// Replaces the previous lines. Line wrapping is turned off while drawing, because a wrapped
    /// line would take more rows than `clear` erases.
    fn draw(&mut self, lines: &[String]) {
        self.clear();
        crate::output::term::remark_verbatim(&format!("\x1b[?7l{}\x1b[?7h", lines.join("\n")));
        self.0 = lines.len();
    }

    fn clear(&mut self) {
        if self.0 > 0 {
            erase(self.0);
        }
        self.0 = 0;
    }
}

/// Prints how to repeat the plan's failed rollback, for a caller whose standard output is a document.
fn note_failed_rollback(plan: &Plan, summary: Option<&Summary>) {
    let subject = Some(plan.id.to_string());
    let waits = summary.into_iter().flat_map(|it| &it.waits);
    for wait in waits.filter(|it| it.code == ROLLBACK_FAILED && it.subject == subject) {
        note!("{}", status::sentence(wait).join("\n"));
    }
}

/// Prints the plan's losses, as the command's error if they alone keep it from succeeding.
fn report_losses(plan: &Plan, exit: Exit) {
    let Some(text) = plan.describe_losses() else {
        return;
    };
    let is_done = matches!(plan.status, PlanStatus::Completed | PlanStatus::RolledBack);
    if is_done && exit == Exit::NeedsOperator {
        report::record_error(json!({ "error": term::sanitize(&text), "code": "plan_lost_data" }));
        note!("error: {text}");
    } else {
        note!("warning: {text}");
    }
}

/// Returns the summary to print after `plan` has stopped. A plan can end before the health sample
/// that shows its last node back in rotation, and before a host has reported a pending loss, so this
/// waits briefly for both. After a drain, it waits until `timeout_at` for the node's return.
async fn settled_summary(
    session: &Session,
    plan: &Plan,
    timeout_at: Option<Instant>,
) -> Option<Summary> {
    let mut nodes = plan.nodes.iter();
    let falls_back = nodes.any(|node| node.outlook == Some(Outlook::FallsBack));
    let deadline = if receipt::is_ended_drain(plan) {
        timeout_at.unwrap_or_else(|| Instant::now() + RETURN_TIMEOUT)
    } else if falls_back {
        Instant::now() + FALLBACK_TIMEOUT
    } else {
        Instant::now() + SETTLE_TIMEOUT
    };
    // Tokio's handler stays installed, so Ctrl-C would otherwise be ignored.
    let mut interrupt = pin!(tokio::signal::ctrl_c());
    let is_done = matches!(plan.status, PlanStatus::Completed | PlanStatus::RolledBack);
    loop {
        let summary: Summary = session.client.summary().await.ok()?;
        let is_behind = summary.waits.iter().any(|wait| {
            concerns(wait, plan)
                && match wait.code.as_str() {
                    DATA_LOSS_PENDING => true,
                    OUT_OF_ROTATION => plan.ended_at.is_some(),
                    "database_down" => is_done || falls_back,
                    _ => false,
                }
        });
        // A node that stays on the release can keep a shared binary on it, which its next sample shows.
        let has = |code: &str| summary.waits.iter().any(|wait| wait.code == code);
        let is_rollback = plan.takes_back.is_some() || plan.status == PlanStatus::RolledBack;
        let may_not_stick = is_rollback && has("mixed") && !has("host_trouble");
        let is_returning = receipt::still_out(plan, Some(&summary)).is_some();
        // A refusing host's next sample names the consent that the advised command needs.
        let lacks_advice = |wait: &Wait| wait.code == ROLLBACK_FAILED && wait.help.is_empty();
        let is_behind = is_behind || is_rollback && summary.waits.iter().any(lacks_advice);
        if !(is_behind || may_not_stick || is_returning) || Instant::now() >= deadline {
            return Some(summary);
        }
        if timeout(SETTLE_INTERVAL, &mut interrupt).await.is_ok() {
            return Some(summary);
        }
    }
}

/// Prints the plan's event stream until the plan stops running. Reconnects if the stream ends
/// early.
async fn read_events(
    session: &Session,
    id: &str,
    mut printer: EventPrinter,
) -> Result<PlanResponse, Failure> {
    let mut outage = Outage::default();
    loop {
        match session.client.plan_events(id, printer.last).await {
            Ok(stream) => {
                if printer.read(session, id, stream).await? {
                    outage = Outage::default();
                }
            }
            Err(error) => {
                if outage.0.is_none() && matches!(error, Error::Unreachable { .. }) {
                    note!("no member responds; retrying. This does not stop {id}");
                }
                outage.tolerate(error)?;
            }
        }
        if let Ok(plan_response) = plan_response(session, id).await
            && !is_running(&plan_response.plan)
        {
            return Ok(plan_response);
        }
        session.client.next_member();
        sleep(RECONNECT_DELAY).await;
    }
}

/// Returns whether the plan is still making progress without an operator.
fn is_running(plan: &Plan) -> bool {
    matches!(plan.outcome, PlanOutcome::NotStarted | PlanOutcome::Running)
}

/// Returns whether the plan has ended or waits for an operator. Returns `false` if it cannot be
/// read.
async fn has_stopped(session: &Session, id: &str) -> bool {
    let plan_response = plan_response(session, id).await;
    plan_response.is_ok_and(|plan_response| !is_running(&plan_response.plan))
}

async fn plan_response(session: &Session, id: &str) -> Result<PlanResponse, Error> {
    session.client.plan(id).await
}

/// Formats a plan's journal records as progress lines, omitting consecutive duplicates.
#[derive(Default)]
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) struct Teller {
    previous: Option<String>,
    /// The log index of the last node failure that was printed.
    failure_index: Option<u64>,
    /// A hard fork takes every node down, so it is expected to leave no member for a transfer.
    is_hard_fork: bool,
}

impl Teller {
    /// Returns the line for a record, or `None` if the record is irrelevant or repeats the previous
    /// line. Repeats occur when a paused plan resumes.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn tell(&mut self, record: &Record) -> Option<String> {
        let fact = record.fact.to_fact().filter(is_relevant)?;
        if self.is_hard_fork && matches!(fact, Fact::HandoffFailed { target: None, .. }) {
            return None;
        }
        let description = fact
            .sentence()
            .filter(|text| self.previous.as_ref() != Some(text))?;
        let line = match &fact {
            Fact::PlanStatus { to, .. } if self.follows_failure(record.index, to) => {
                records::line_without_detail(record)
            }
            _ => records::line(record),
        };
        if matches!(&fact, Fact::NodeStatus { to, .. } if to == "Failed" || to == "NeedsOperator") {
            self.failure_index = Some(record.index);
        }
        self.previous = Some(description);
        Some(line)
    }

    /// Returns whether the plan enters `status` in the log entry of a failure that was printed, or ends
    /// after one. Its reason then repeats that failure, and the final report has it in full.
    fn follows_failure(&self, index: u64, status: &str) -> bool {
        let has_ended = matches!(status, "RolledBack" | "Failed");
        self.failure_index
            .is_some_and(|it| it == index || has_ended)
    }
}

/// Decodes the server-sent events of one response.
struct EventReader {
    events: BoxStream<'static, Result<Sse, sse_stream::Error>>,
    /// Set to `true` for every chunk. The decoder discards keep-alive comments, so its output alone
    /// cannot distinguish a quiet plan from an unreachable member.
    activity: watch::Receiver<bool>,
}

#[derive(Debug, PartialEq)]
enum Received {
    Event(Event),
    /// Data arrived, possibly only a keep-alive, and every complete event in it has been returned.
    Activity,
}

impl EventReader {
    fn new(response: reqwest::Response) -> Self {
        let (sender, activity) = watch::channel(false);
        let chunks = response.bytes_stream().inspect_ok(move |_| {
            sender.send_replace(true);
        });
        Self {
            events: SseByteStream::new(chunks).boxed(),
            activity,
        }
    }

    /// Returns `None` if the stream ends, fails or carries no data for `STREAM_TIMEOUT`.
    async fn next(&mut self) -> Option<Received> {
        tokio::select! {
            biased;
            decoded = self.events.next() => {
                let Sse { id, event, data, .. } = decoded?.ok()?;
                let id = id.and_then(|cursor| cursor.parse().ok());
                Some(Received::Event(Event { id, event, data }))
            }
            Ok(()) = self.activity.changed() => Some(Received::Activity),
            () = sleep(STREAM_TIMEOUT) => None,
        }
    }

    fn has_received_data(&self) -> bool {
        *self.activity.borrow()
    }
}

/// The state of the event output, which is kept across reconnections.
#[derive(Default)]
struct EventPrinter {
    /// The position of the last event. The stream resumes after it when reconnecting.
    last: Option<JournalCursor>,
    formatter: Teller,
    json_lines: bool,
    quiet_since: Option<Instant>,
}

impl EventPrinter {
    /// Reads server-sent events until the stream ends or the plan waits for an operator. Returns
    /// whether any data arrived.
    async fn read(
        &mut self,
        session: &Session,
        id: &str,
        stream: reqwest::Response,
    ) -> Result<bool, Failure> {
        let mut reader = EventReader::new(stream);
        while let Some(received) = reader.next().await {
            match received {
                Received::Event(event) => {
                    if self.handle_event(session, id, &event).await {
                        break;
                    }
                }
                Received::Activity => self.explain_if_quiet(session).await,
            }
        }
        Ok(reader.has_received_data())
    }

    /// Prints what the plan is waiting for after `QUIET_INTERVAL` without output, so that a log
    /// shows why nothing happened.
    async fn explain_if_quiet(&mut self, session: &Session) {
        let since = *self.quiet_since.get_or_insert_with(Instant::now);
        if self.json_lines || since.elapsed() < QUIET_INTERVAL {
            return;
        }
        self.quiet_since = None;
        if let Ok(summary) = session.client.summary().await {
            remark(&status::reasons(&summary).join("\n"));
        }
    }

    /// Handles one event. Returns `true` if the plan has ended or waits for an operator.
    async fn handle_event(&mut self, session: &Session, id: &str, event: &Event) -> bool {
        if event.is_end() {
            return true;
        }
        self.last = event.id.or(self.last);
        if let Some(line) = event.data.as_ref().filter(|_| self.json_lines) {
            // The plan's outcome is still the exit code if the reader has gone.
            let _ = crate::output::term::written(line);
        }
        // Skip facts that were added in a newer version than this CLI.
        let parsed = event.record().and_then(|record| {
            let fact = record.fact.to_fact()?;
            Some((record, fact))
        });
        let Some((record, fact)) = parsed else {
            return false;
        };
        if let Some(line) = self.formatter.tell(&record).filter(|_| !self.json_lines) {
            remark(&line);
            self.quiet_since = None;
        }
        if !self.json_lines {
            findings::print_before(session, &fact).await;
        }
        // Print an estimate after each updated node, and stop if the plan has paused or drained its
        // node for maintenance.
        match fact {
            Fact::NodeStatus { to, .. } if to == "Updated" && !self.json_lines => {
                print_estimate(session).await;
                false
            }
            // The stream replays old events, and the plan may have resumed since, so check its
            // current state.
            Fact::PlanStatus { to, .. } if to == "Paused" => has_stopped(session, id).await,
            Fact::StepEntered {
                step: Step::Drained,
                ..
            } => has_stopped(session, id).await,
            _ => false,
        }
    }
}

/// Returns whether a fact is shown as progress: it concerns a plan, or it reports a revert, an
/// external change, an action by an isolated host, a failed leadership transfer or an alarm.
fn is_relevant(fact: &Fact) -> bool {
    // `about` returns the plan and the node that the fact concerns.
    let concerns_plan = fact.about().0.is_some();
    concerns_plan
        || matches!(
            fact,
            Fact::Reverted { .. }
                | Fact::ExternalChange { .. }
                | Fact::ActedIsolated { .. }
                | Fact::HandoffFailed { .. }
                | Fact::Alarm { .. }
        )
}

/// Prints how many nodes are done and the estimated time left.
async fn print_estimate(session: &Session) {
    let summary: Result<Summary, _> = session.client.summary().await;
    if let Ok(Summary {
        progress: Some(progress),
        ..
    }) = summary
    {
        let remaining = progress
            .left_ms
            .map(|remaining| format!(", about {} left", format_duration(remaining)));
        let remaining = remaining.unwrap_or_default();
        note!(
            "{} of {} nodes done{remaining}",
            progress.done,
            progress.total
        );
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{Stream, stream};

    use super::*;

    fn reader(chunks: impl Stream<Item = Vec<u8>> + Send + 'static) -> EventReader {
        let body = reqwest::Body::wrap_stream(chunks.map(Ok::<_, std::io::Error>));
        EventReader::new(http::Response::new(body).into())
    }

    #[tokio::test]
    async fn character_split_across_chunks_is_preserved() {
        let event = Event {
            id: Some(JournalCursor(12, 3)),
            event: None,
            data: Some("Zürich → 東京 🚀".to_owned()),
        };
        let bytes = event.to_string().into_bytes();
        for at in 1..bytes.len() {
            let (first, second) = bytes.split_at(at);
            let mut reader = reader(stream::iter([first.to_vec(), second.to_vec()]));
            let expected = Received::Event(event.clone());
            assert_eq!(reader.next().await, Some(expected), "split at {at}");
            assert_eq!(reader.next().await, None);
        }
    }

    #[test]
    fn hard_fork_omits_only_the_transfer_that_has_no_target() {
        let is_told = |is_hard_fork, target: Option<u64>| {
            let record = serde_json::json!({
                "index": 1, "ordinal": 0, "term": 1, "run_ms": 0, "actor": "member 1", "chain": "0".repeat(64),
                "fact": { "fact": "handoff_failed", "target": target, "reason": "", "tries": 1 },
            });
            let mut teller = Teller {
                is_hard_fork,
                ..Teller::default()
            };
            teller
                .tell(&serde_json::from_value(record).unwrap())
                .is_some()
        };
        assert!(!is_told(true, None));
        assert!(is_told(true, Some(2)));
        assert!(is_told(false, None));
    }

    #[tokio::test]
    async fn keep_alive_counts_as_activity() {
        let keep_alive = stream::iter([b": keep-alive\n\n".to_vec()]);
        let mut reader = reader(keep_alive.chain(stream::pending()));
        assert!(!reader.has_received_data());
        assert_eq!(reader.next().await, Some(Received::Activity));
        assert!(reader.has_received_data());
    }
}
