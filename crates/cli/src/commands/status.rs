//! The `status` and `explain` commands, which print the cluster summary or what a plan waits for.

use aegis_updates_api::plans::Explanation;
use aegis_updates_api::summary::{Summary, Verdict};

use super::status_document;
use crate::exit::Exit;
use crate::globals::Format;
use crate::output;
use crate::output::status::{explain_plan, print_screen, reasons};
use crate::session::{CommandResult, Session};

pub(crate) async fn status(session: &Session, check: bool) -> CommandResult {
    let summary: Summary = session.client.summary().await?;
    match session.globals.output {
        Format::Table => print_screen(&summary),
        Format::Name => print_names(summary.nodes.iter().map(|node| node.node.as_str())),
        format => output::print_document(format, &status_document::status(session, &summary).await),
    }
    Ok(if check && summary.verdict != Verdict::Ok {
        Exit::Refused
    } else {
        Exit::Reached
    })
}

/// Runs `explain` for the given plan, or for the whole cluster.
pub(crate) async fn explain(session: &Session, plan_id: Option<String>) -> CommandResult {
    let format = session.globals.output;
    match plan_id {
        Some(id) => {
            let response: Explanation = session.client.explain_plan(&id).await?;
            match format {
                Format::Table => print(&explain_plan(&response)),
                Format::Name => print_names(response.waits.iter().map(|wait| wait.code.as_str())),
                _ => output::print_document(format, &response),
            }
        }
        None => {
            let summary: Summary = session.client.summary().await?;
            match format {
                Format::Table => print(&reasons(&summary)),
                Format::Name => print_names(summary.waits.iter().map(|wait| wait.code.as_str())),
                _ => output::print_document(
                    format,
                    &status_document::explain(session, &summary).await,
                ),
            }
        }
    }
    Ok(Exit::Reached)
}

fn print_names<'a>(names: impl Iterator<Item = &'a str>) {
    names.for_each(output::line);
}

fn print(lines: &[String]) {
    output::line(&lines.join("\n"));
}
