//! The `journal` commands, which list, follow, export, verify and prune the audit journal.
//!
//! Each record has a chain hash that covers all earlier records. The journal can be pruned only up
//! to a record whose hash is in an export.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_api as api;
use aegis_updates_api::client::Error;
use aegis_updates_api::journal::{Journal, JournalCursor, PruneJournal, Record};
use aegis_updates_api::timestamp::{Moment, wall_ms};
use aegis_updates_cluster::journal::family::Family;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::shell::shell_quote;
use clap::{Args, Subcommand};
use tokio::time::{Instant, sleep};

use super::journal_export::{End, ExportedSnapshot, verify_export};
use crate::exit::{Exit, Failure, report_write_error};
use crate::globals::Format;
use crate::journal_pages::{Params, newest, page};
use crate::options::node_name;
use crate::output;
use crate::output::term::note;
use crate::output::{records, term};
use crate::session::{CommandResult, Session};

/// The API's maximum page size.
const PAGE_SIZE: usize = 1_000;
/// Interval between polls for new records.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Read, export, verify and prune the audit journal
    #[command(subcommand)]
    Journal(JournalVerb),
}

#[derive(Debug, Subcommand)]
pub enum JournalVerb {
    /// List journal records, newest first
    List(List),
    /// Print new journal records as they are written
    Follow {
        #[command(flatten)]
        about: Filter,
    },
    /// Write every record to stdout as JSON lines, oldest first
    Export,
    /// Check that no journal record was modified or removed
    ///
    /// Exits with status 3 if the check fails, or if an export is truncated.
    Verify {
        /// Export to verify [default: the connected member's journal]
        file: Option<PathBuf>,
    },
    /// Delete exported records from every member
    ///
    /// Deletes the records that are in the export and older than --keep.
    Prune {
        /// Export written by `journal export`
        file: PathBuf,
        /// How much recent history to keep, counted back from the cluster's newest record
        #[arg(long, default_value = "7d", value_name = "DURATION")]
        keep: Millis,
    },
}

#[derive(Debug, Args)]
pub struct List {
    #[command(flatten)]
    about: Filter,
    /// Show records since this time, such as 2h (ago) or 2026-12-19T03:00 (UTC)
    #[arg(long, value_name = "TIME")]
    since: Option<Moment>,
    /// Show records up to this time, in the same format as --since
    #[arg(long, value_name = "TIME")]
    until: Option<Moment>,
    /// Maximum number of records [default: 30, or 1000 with --since]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Show records before this position, such as 1234.0
    #[arg(long, value_name = "POSITION")]
    before: Option<JournalCursor>,
    /// Show records after this position, oldest first, with a default limit of 100
    #[arg(long, hide = true, conflicts_with = "before", value_name = "POSITION")]
    after: Option<JournalCursor>,
    /// Omit per-node steps and leader changes
    #[arg(long, conflicts_with = "all")]
    overview: bool,
    /// Show every record, with its position and fields
    #[arg(short = 'v', long)]
    all: bool,
}

#[derive(Debug, Default, Args)]
pub struct Filter {
    /// Show only records of this plan
    #[arg(long)]
    plan: Option<PlanId>,
    /// Show only records of this event family
    #[arg(long)]
    family: Option<Family>,
    /// Show only records of this node
    #[arg(long, value_parser = node_name::validated)]
    node: Option<NodeName>,
    /// Show only actions by this person, with this token, or from this node's host
    #[arg(long, value_name = "NAME", value_parser = parse_actor)]
    by: Option<NodeName>,
}

/// Parses the value of `--by`. Also accepts the forms that `journal list` prints, such as `host
/// db1` and `anna@db1`.
fn parse_actor(text: &str) -> Result<NodeName, String> {
    let name = text.strip_prefix("host ").unwrap_or(text);
    let name = name.split('@').next().unwrap_or(name);
    node_name::validated(name).map_err(|_| format!("`{name}` is not a valid token or node name"))
}

pub(crate) async fn run(session: &Session, verbs: Verbs) -> CommandResult {
    let Verbs::Journal(verb) = verbs;
    match verb {
        JournalVerb::List(args) => list(session, &args).await,
        JournalVerb::Follow { about } => follow(session, &about).await,
        JournalVerb::Export => export(session).await,
        JournalVerb::Verify { file: Some(file) } => verify(&file),
        JournalVerb::Verify { file: None } => {
            super::journal_export::verify_on_member(session).await
        }
        JournalVerb::Prune { file, keep } => prune(session, &file, keep).await,
    }
}

/// Runs `journal list`: fetches pages up to the limit, and prints the records.
async fn list(session: &Session, args: &List) -> CommandResult {
    let format = session.globals.output;
    let is_full = args.all || args.after.is_some();
    // A brief listing omits minor records, which have no description.
    let is_brief = format == Format::Table && !is_full;
    let (order, next_page_label) = match args.after {
        Some(_) => ("oldest", "more"),
        None => ("newest", "older"),
    };
    let (params, limit) = (args.params(), args.limit());
    let mut journal = Journal {
        records: Vec::new(),
        next_cursor: args.after.or(args.before),
        seen: None,
    };
    // A page can be short or empty without being the last one.
    loop {
        let remaining = limit.saturating_sub(journal.records.len());
        let mut query = params.clone();
        query.push(("order", order.to_owned()));
        query.push(("brief", is_brief.to_string()));
        query.extend(args.overview.then(|| ("overview", "true".to_owned())));
        query.push(("limit", remaining.min(PAGE_SIZE).to_string()));
        let page = page(session, query, journal.next_cursor).await?;
        journal.records.extend(page.records);
        (journal.next_cursor, journal.seen) = (page.next_cursor, page.seen);
        if journal.next_cursor.is_none() || journal.records.len() >= limit {
            break;
        }
    }
    match format {
        Format::Table if is_full => records::whole(&journal.records),
        Format::Table => term::data(&records::lines(&journal.records).join("\n")),
        _ => output::print_rows(format, &journal, &journal.records, records::PLACES),
    }
    if format == Format::Table
        && let Some(next) = journal.next_cursor
    {
        note!(
            "for {next_page_label} records, run `{}`",
            args.next_page_command(&params, next)
        );
    }
    Ok(Exit::Reached)
}

/// Like `follow`, for the records of one event family.
pub(crate) async fn follow_family(session: &Session, family: Family) -> CommandResult {
    let filter = Filter {
        family: Some(family),
        ..Filter::default()
    };
    follow(session, &filter).await
}

/// Prints new records until interrupted or until stdout is closed. Transient errors, such as an
/// unreachable member, are retried for as long as `--timeout` allows.
async fn follow(session: &Session, filter: &Filter) -> CommandResult {
    let mut seen = newest(session).await?;
    let format = session.globals.output;
    let mut params = filter.params();
    // A table omits minor records, which have no description.
    params.push(("brief", (format == Format::Table).to_string()));
    let mut failing_since: Option<Instant> = None;
    loop {
        let sent = Instant::now();
        match page(session, params.clone(), seen).await {
            Ok(journal) => {
                for record in &journal.records {
                    if let Err(error) = term::written(&format_record(format, record)) {
                        return handle_write_error(&error);
                    }
                }
                // Resume after the last scanned position. If more pages are ready, fetch them at
                // once.
                seen = journal.seen;
                failing_since = None;
                if journal.next_cursor.is_some() {
                    continue;
                }
            }
            Err(error) if is_transient(&error) => {
                let since = failing_since.unwrap_or(sent);
                let limit = session.globals.timeout;
                if limit.is_some_and(|limit| since.elapsed() >= limit.as_duration()) {
                    return Err(error.into());
                }
                if failing_since.replace(since).is_none() {
                    note!("{error}; retrying");
                }
            }
            Err(error) => return Err(error.into()),
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn format_record(format: Format, record: &Record) -> String {
    match format {
        Format::Table => term::sanitize(&records::line(record)),
        Format::Name => record.cursor().to_string(),
        Format::Json | Format::Yaml => to_json_line(record),
    }
}

/// Returns whether a request may succeed if it is retried.
pub(crate) fn is_transient(error: &Error) -> bool {
    match error {
        Error::Unreachable { .. } => true,
        Error::Refused(refused) => matches!(refused.status, 429 | 503),
        _ => false,
    }
}

async fn export(session: &Session) -> CommandResult {
    let count = match write_records(session).await? {
        Ok(count) => count,
        Err(error) => return handle_write_error(&error),
    };
    note!("exported {count} records; verify them with `aegis-updates journal verify FILE`");
    Ok(Exit::Reached)
}

/// Writes every record to stdout as JSON lines, oldest first, and returns their number. The inner
/// error is a failed write.
pub(crate) async fn write_records(session: &Session) -> Result<io::Result<usize>, Failure> {
    let mut export_end = newest_record(session).await?.map(|record| record.chain);
    let (mut after, mut count) = (None, 0);
    loop {
        let params = vec![("limit", PAGE_SIZE.to_string())];
        let journal = page(session, params, after).await?;
        for record in &journal.records {
            if let Err(error) = term::written(&record.export_line(export_end.take())) {
                return Ok(Err(error));
            }
        }
        count += journal.records.len();
        after = journal.next_cursor;
        if after.is_none() {
            return Ok(Ok(count));
        }
    }
}

async fn newest_record(session: &Session) -> Result<Option<Record>, Error> {
    let params = vec![("order", "newest".to_owned()), ("limit", "1".to_owned())];
    Ok(page(session, params, None).await?.records.pop())
}

/// Serializes a record as one line. The record was parsed from JSON, so this cannot fail.
fn to_json_line(record: &Record) -> String {
    serde_json::to_string(record).unwrap_or_default()
}

/// Handles a write error on stdout. A closed pipe counts as success, because a reader may stop at
/// any line. Any other error, such as a full disk, fails the command so that a truncated export is
/// not taken as complete.
fn handle_write_error(error: &io::Error) -> CommandResult {
    match error.kind() {
        ErrorKind::BrokenPipe => Ok(Exit::Reached),
        _ => Ok(report_write_error("the journal records", error)),
    }
}

/// Verifies an export file and prints what it contains.
fn verify(path: &Path) -> CommandResult {
    let export = match verify_export(path, None)? {
        Ok(export) => export,
        Err(reason) => {
            note!("{reason}");
            return Ok(Exit::Refused);
        }
    };
    if matches!(export.end, End::Missing(_)) {
        note!(
            "{} is truncated: the records after {} are missing. Export the journal again",
            path.display(),
            export.last
        );
        return Ok(Exit::Refused);
    }
    for ExportedSnapshot {
        snapshot,
        chain,
        signers,
        ..
    } in &export.snapshots
    {
        term::data(&format!("state snapshot {snapshot}: journal chain {chain}"));
        if !signers.is_empty() {
            term::data(&format!(
                "  signed by the first majority to agree: {}",
                output::cell(signers)
            ));
        }
    }
    term::data(&format!(
        "verified {} records from {} to {}: none modified or missing in between\nchain: {}",
        export.count, export.first, export.last, export.chain
    ));
    if export.end == End::Unknown {
        note!("this export does not record its end, so records may be missing after the last one");
    }
    if export.approvals > 0 {
        term::data(&format!(
            "verified {} approvals, each signed by the key that it names",
            export.approvals
        ));
    }
    Ok(Exit::Reached)
}

/// Prunes the exported records that are at least `keep` older than the cluster's newest record.
async fn prune(session: &Session, path: &Path, keep: Millis) -> CommandResult {
    let newest = newest_record(session).await?;
    let newest_ms = newest.and_then(|record| wall_ms(&record.at?));
    let cutoff_ms = newest_ms.and_then(|newest_ms| newest_ms.checked_sub(keep.0));
    let export = match verify_export(path, cutoff_ms)? {
        Ok(export) => export,
        Err(reason) => {
            note!("nothing was pruned because the export failed verification: {reason}");
            return Ok(Exit::Refused);
        }
    };
    let Some(last) = export.at_cutoff else {
        note!(
            "nothing to prune: no exported record is at least {keep} older than the newest record"
        );
        return Ok(Exit::Reached);
    };
    let body = PruneJournal {
        chain: last.chain,
        index: Some(last.index),
    };
    let api::WriteOutcome { changed } = session.client.prune_journal(&body).await?;
    if changed {
        note!(
            "pruned the journal; keep {}, because the members no longer have the pruned records",
            path.display()
        )
    } else {
        note!(
            "no change: the journal is already pruned up to there, so the export was not compared"
        )
    }
    Ok(Exit::Reached)
}

impl Filter {
    fn params(&self) -> Params {
        let plan = self.plan.map(|plan| ("plan", plan.to_string()));
        let node = self.node.as_ref().map(|node| ("node", node.to_string()));
        let by = self.by.as_ref().map(|name| ("by", name.to_string()));
        let family = self.family.map(|family| ("family", output::cell(&family)));
        [plan, node, by, family].into_iter().flatten().collect()
    }
}

impl List {
    /// Returns `--limit` or its default. The default is larger with `--since`, because the user
    /// expects every record from that time on.
    fn limit(&self) -> usize {
        let default_limit = match self.since {
            Some(_) => PAGE_SIZE,
            None if self.after.is_some() => 100,
            None => 30,
        };
        self.limit.unwrap_or(default_limit)
    }

    fn params(&self) -> Params {
        let since = self.since.map(|moment| ("since", moment.to_string()));
        let until = self.until.map(|moment| ("until", moment.to_string()));
        let mut params = self.about.params();
        params.extend([since, until].into_iter().flatten());
        params
    }

    /// Returns the command that lists the next page.
    fn next_page_command(&self, params: &Params, next: JournalCursor) -> String {
        let flags = params
            .iter()
            .map(|(name, value)| format!(" --{name} {}", shell_quote(value)));
        let all = if self.all { " --all" } else { "" };
        let overview = if self.overview { " --overview" } else { "" };
        let cursor_flag = self.after.map_or("before", |_| "after");
        format!(
            "aegis-updates journal list{} --limit {}{all}{overview} --{cursor_flag} {next}",
            flags.collect::<String>(),
            self.limit()
        )
    }
}
