//! Formats records of the journal, either as one-line summaries or with all their fields. Each
//! record holds one fact and the actor that caused it.

use aegis_updates_api::journal::{RawFact, Record};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::record::actor_name;
use comfy_table::{ContentArrangement, Table, presets};

use super::{Column, cell};
use crate::output;
use crate::output::wrap::wrapped;

/// The width at which output is wrapped.
const TERMINAL_WIDTH: u16 = 100;
/// Width of the actor column when records are streamed and later names are not known yet. Fits "the
/// cluster" and most names.
const DEFAULT_ACTOR_WIDTH: usize = 12;
const MAX_ACTOR_WIDTH: usize = 24;

/// The column that `-o name` prints: each record's position in the journal.
pub const PLACES: &[Column<Record>] = &[("POSITION", |record| record.cursor().to_string())];

/// Formats records as aligned lines under a heading.
pub fn lines(records: &[Record]) -> Vec<String> {
    let names = records.iter().map(|record| actor_name(&record.actor));
    let width = names.map(|name| name.chars().count()).max();
    let width = width
        .unwrap_or_default()
        .clamp("WHO".len(), MAX_ACTOR_WIDTH);
    let heading = format_columns("TIME (UTC)", "WHO", width, "WHAT");
    let lines = records.iter().map(|record| format_line(record, width));
    std::iter::once(heading).chain(lines).collect()
}

/// Formats a single record, without a heading.
pub fn line(record: &Record) -> String {
    format_line(record, DEFAULT_ACTOR_WIDTH)
}

/// Like `line`, but omits the reason for a change of a plan's status.
pub(crate) fn line_without_detail(record: &Record) -> String {
    let mut fact = record.fact.to_fact();
    if let Some(Fact::PlanStatus { detail, .. }) = &mut fact {
        *detail = None;
    }
    format_columns(
        &time(record),
        actor_name(&record.actor),
        DEFAULT_ACTOR_WIDTH,
        &description(record, fact.as_ref()),
    )
}

/// Prints a table of records with their positions and all their fields.
pub fn whole(records: &[Record]) {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Dynamic)
        .set_width(TERMINAL_WIDTH)
        .set_header(["POSITION", "TIME (UTC)", "ACTOR", "FACT"]);
    for record in records {
        let reason = record
            .reason
            .iter()
            .map(|reason| format!(" reason={reason}"));
        let fact = fields(&record.fact) + &reason.collect::<String>();
        let cursor = record.cursor().to_string();
        table.add_row([cursor, time(record), record.actor.clone(), fact]);
    }
    output::line(&table.to_string());
}

fn format_line(record: &Record, actor_width: usize) -> String {
    format_columns(
        &time(record),
        actor_name(&record.actor),
        actor_width,
        &description(record, record.fact.to_fact().as_ref()),
    )
}

fn format_columns(time: &str, actor: &str, actor_width: usize, description: &str) -> String {
    // Reasons and causes are untrusted text, so replace control characters.
    let plain = description
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c });
    let description = plain.collect::<String>();
    let prefix = format!(
        "{time:<19}  {:<actor_width$}  ",
        truncate(actor, actor_width)
    );
    let indent = " ".repeat(prefix.chars().count());
    let description_width = usize::from(TERMINAL_WIDTH).saturating_sub(indent.len());
    let lines = wrapped(&description, description_width, "");
    prefix + &lines.join(&format!("\n{indent}"))
}

fn truncate(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let prefix = text.chars().take(width.saturating_sub(1));
    prefix.chain(['…']).collect()
}

/// Formats the record's time as `YYYY-MM-DD HH:MM:SS`, the first 19 characters of its RFC 3339
/// form.
fn time(record: &Record) -> String {
    let timestamp = record
        .at
        .as_deref()
        .and_then(|timestamp| timestamp.get(..19));
    timestamp.unwrap_or("-").replace('T', " ")
}

/// Describes a record's fact and reason. If this CLI has no message for the fact, uses the server's
/// text, or else the fact's name and fields.
fn description(record: &Record, fact: Option<&Fact>) -> String {
    let local_text = fact.and_then(Fact::sentence);
    // `told` is the server's description of the fact.
    let text = local_text.or_else(|| record.told.clone());
    let text = text.unwrap_or_else(|| fields(&record.fact));
    match &record.reason {
        Some(reason) if !fact.is_some_and(|it| states_reason(it, reason)) => {
            format!("{text} ({reason})")
        }
        _ => text,
    }
}

/// Returns whether the fact's own message includes `reason`, which the caller gave for its command.
fn states_reason(fact: &Fact, reason: &str) -> bool {
    match fact {
        // These two combine the reason with the operator's name.
        Fact::Quarantined { .. } => true,
        Fact::PlanStatus { to, detail, .. } if to == "Paused" => detail.is_some(),
        Fact::PlanStatus { detail, .. } | Fact::NodeStatus { detail, .. } => {
            detail.as_deref() == Some(reason)
        }
        Fact::NodeMarkedDown { reason: own, .. }
        | Fact::RollsHeld { reason: own, .. }
        | Fact::SnapshotAborted { why: own, .. } => own == reason,
        _ => false,
    }
}

/// Formats a fact as its name followed by `name=value` pairs.
fn fields(fact: &RawFact) -> String {
    let fields = fact.fields.iter().filter(|(_, value)| !value.is_null());
    let fields = fields.map(|(name, value)| format!(" {name}={}", cell(value)));
    fact.name.clone() + &fields.collect::<String>()
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::base::ids::PlanId;
    use serde_json::json;

    use super::*;

    fn record(actor: &str, reason: Option<&str>, fact: serde_json::Value) -> Record {
        Record {
            index: 12,
            ordinal: 0,
            term: 1,
            at: Some("2026-12-19T03:12:44.123Z".to_owned()),
            run_ms: 0,
            actor: actor.to_owned(),
            reason: reason.map(str::to_owned),
            fact: serde_json::from_value(fact).unwrap(),
            told: None,
            chain: Digest::of(b""),
            family: None,
        }
    }

    #[test]
    fn reason_is_stated_once() {
        let status = |to, detail| json!({ "fact": "plan_status", "plan": PlanId(1), "from": "InProgress", "to": to, "detail": detail });
        for fact in [
            status("Paused", "too slow (alice)"),
            status("RollingBack", "too slow"),
            status("RollingBack", "n1 failed"),
            json!({ "fact": "rolls_held", "reason": "too slow", "until_wall_ms": 0 }),
        ] {
            let text = line(&record("token alice", Some("too slow"), fact));
            assert_eq!(text.matches("slow").count(), 1, "{text}");
        }
    }

    #[test]
    fn record_line_shows_actor_and_fits_terminal() {
        let revoked = json!({ "fact": "token_revoked", "id": "ci" });
        let line_for = |actor, reason| line(&record(actor, reason, revoked.clone()));
        assert_eq!(
            line_for("token alice", Some("it leaked")),
            "2026-12-19 03:12:44  alice         token ci revoked (it leaked)"
        );
        let host = line_for("host db1", None);
        assert_eq!(host, "2026-12-19 03:12:44  host db1      token ci revoked");
        assert!(line_for("person anna@db1", None).contains("  anna@db1      token"));
        assert!(line_for("member db1", None).contains("  the cluster   token"));
        let long = line_for("token alice", Some(&"word\n".repeat(40)));
        assert_eq!(
            long.matches("word").count(),
            40,
            "a long reason should be wrapped, not truncated"
        );
        assert!(long.lines().all(|line| line.chars().count() <= 100));
        // A fact from a newer release is shown as its name and fields.
        let unknown_fact = json!({ "fact": "note_added", "text": "hello" });
        let unknown_fact = line(&record("token alice", None, unknown_fact));
        assert!(
            unknown_fact.ends_with("  note_added text=hello"),
            "{unknown_fact}"
        );
    }
}
