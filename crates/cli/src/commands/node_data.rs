//! The `node` commands that concern a node's data: `copies`, `delete-copy` and `acknowledge-loss`.

use std::collections::BTreeSet;

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::nodes::{DataCopies, DataCopy, NodeResponse};
use aegis_updates_api::timestamp::rfc3339;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::data::copy::{CopyId, CopyKind};
use aegis_updates_model::data::status::LostData;

use crate::confirm;
use crate::exit::Failure;
use crate::globals::Format;
use crate::output::term::note;
use crate::output::{self, Column, size};
use crate::session::Session;

const COPIES: &[Column<DataCopy>] = &[
    ("ID", |copy| copy.id.to_string()),
    ("KIND", |copy| describe_kind(copy.kind).to_owned()),
    ("BINARY", describe_binary),
    ("AGE", |copy| format_duration(copy.age_ms)),
    ("SIZE", |copy| size(&Some(copy.bytes))),
];

pub(crate) async fn list_copies(session: &Session, node: &str) -> Result<(), Failure> {
    let response = fetch_copies(session, node).await?;
    match session.globals.output {
        Format::Table if response.copies.is_empty() => note!("{node} has no copies"),
        format => output::print_rows(format, &response, &response.copies, COPIES),
    }
    Ok(())
}

pub(crate) async fn delete_copy(session: &Session, node: &str, id: &CopyId) -> Result<(), Failure> {
    let copy = describe_copy(session, node, id).await?;
    let question = format!("Delete {copy}? No rollback or restore can use it afterwards.");
    confirm::yes_no(session, &question)?;
    let outcome: WriteOutcome = session.client.delete_data_copy(node, id).await?;
    note!("deleted copy {id} on {node}");
    output::print_for_programs(session.globals.output, &outcome);
    Ok(())
}

/// Describes a copy for a confirmation prompt. Fails if the node does not have it.
pub(crate) async fn describe_copy(
    session: &Session,
    node: &str,
    id: &CopyId,
) -> Result<String, Failure> {
    let DataCopies { copies } = fetch_copies(session, node).await?;
    let Some(copy) = copies.iter().find(|copy| copy.id == *id) else {
        return Err(Failure::NotConfirmed(format!(
            "{node} has no copy {id}. To list its copies, run `aegis-updates node copies {node}`"
        )));
    };
    let (kind, age) = (describe_kind(copy.kind), format_duration(copy.age_ms));
    let size = size(&Some(copy.bytes));
    Ok(format!("copy {id} on {node} ({kind}, {age} old, {size})"))
}

pub(crate) async fn acknowledge_loss(session: &Session, node: &str) -> Result<(), Failure> {
    let client = &session.client;
    let before: NodeResponse = client.node_linearizable(node).await?;
    let outcome: WriteOutcome = client.acknowledge_loss(node).await?;
    if outcome.changed {
        let losses = describe_losses(&before.node.losses);
        note!("acknowledged the loss on {node}: {losses}");
    } else {
        note!("no change: {node} has no loss to acknowledge");
    }
    output::print_for_programs(session.globals.output, &outcome);
    Ok(())
}

/// Formats a node's losses as a table cell.
pub(crate) fn describe_losses(losses: &[LostData]) -> String {
    let losses: Vec<String> = losses.iter().map(ToString::to_string).collect();
    output::cell(&(!losses.is_empty()).then(|| losses.join("; ")))
}

/// Formats a time in Unix milliseconds as a table cell.
pub(crate) fn describe_time(unix_ms: &Option<u64>) -> String {
    output::cell(&unix_ms.and_then(|ms| rfc3339(ms - ms % 1_000)))
}

/// Formats the names of data models as a table cell.
pub(crate) fn describe_models(models: &BTreeSet<String>) -> String {
    output::cell(&(!models.is_empty()).then_some(models))
}

async fn fetch_copies(session: &Session, node: &str) -> Result<DataCopies, Failure> {
    Ok(session.client.data_copies(node).await?)
}

const fn describe_kind(kind: CopyKind) -> &'static str {
    match kind {
        CopyKind::BeforeUpdate => "before update",
        CopyKind::WholeDirectory => "whole directory",
        CopyKind::Replaced => "replaced files",
        CopyKind::Converted => "converted for a rollback",
        CopyKind::Archive => "files of an archive",
    }
}

fn describe_binary(copy: &DataCopy) -> String {
    let digest = || copy.binary.map(|digest| digest.short());
    output::cell(&copy.version.clone().or_else(digest))
}
