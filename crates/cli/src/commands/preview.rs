//! The `plan preview` command: shows what a plan would do and what would block it, without creating
//! it.

use std::collections::BTreeMap;

use aegis_updates_api::member::PreviewNode;
use aegis_updates_api::plans::{CreatePlan, Played, Preview, Simulated};
use aegis_updates_core::base::duration::told;

use crate::args::Format;
use crate::exit::{Exit, Failure};
use crate::output::term::note;
use crate::output::{Column, columns, size};
use crate::{Done, Session, output};

const PREVIEWED: &[Column<(usize, PreviewNode)>] = columns![(usize, PreviewNode):
    "NODE" 1.node, "WAVE" 0, "LEADER" 1.leads, "RUNNING" 1.running, "UP TO DATE" 1.already_there,
    "DISK FREE" 1.disk_free_bytes as size, "RELEASE SIZE" 1 as artifact,
];

const PLAYED: &[Column<Played>] = columns![Played:
    "SCENARIO" when, "RESULT" status, "VERSIONS" runs as counted, "MAX DRAINED" away_most,
    "DURATION" took_ms as lasted,
];

/// Runs `--simulate`: prints the outcome of a dry run of the plan for each failure scenario.
async fn simulated(session: &Session, body: &CreatePlan) -> Done {
    let answer: Simulated = session.client.preview("/plans/simulate", body).await?;
    output::rows(session.globals.output, &answer, &answer.played, PLAYED);
    if let Some(caution) = &answer.caution {
        note!("warning: {caution}");
    }
    note!("this was a simulation: no node was changed, and the durations assume a small database");
    note!(
        "it does not wait for approvals, holds, update windows, backups or a resume after a canary"
    );
    Ok(Exit::Reached)
}

fn counted(runs: &BTreeMap<String, usize>) -> String {
    let runs = runs
        .iter()
        .map(|(version, count)| format!("{version} on {count}"));
    runs.collect::<Vec<_>>().join(", ")
}

fn lasted(ms: &u64) -> String {
    told(*ms)
}

/// Prints a preview or a dry run. A preview exits with `Exit::Refused` if the plan could not start
/// now.
pub async fn preview(session: &Session, body: &CreatePlan, simulate: bool) -> Done {
    if simulate {
        return simulated(session, body).await;
    }
    Ok(if shown(session, body).await?.ready {
        Exit::Reached
    } else {
        Exit::Refused
    })
}

/// Requests and prints a preview.
pub(crate) async fn shown(session: &Session, body: &CreatePlan) -> Result<Preview, Failure> {
    let preview: Preview = session.client.preview("/plans/preview", body).await?;
    // A rehearsal prints its plan afterwards, and JSON or YAML output must be a single document.
    if !body.rehearse_only || !preview.ready || session.globals.output == Format::Table {
        show_preview(session, &preview);
    }
    Ok(preview)
}

fn show_preview(session: &Session, answer: &Preview) {
    let waves = (1..).zip(&answer.waves);
    let rows: Vec<_> = waves
        .flat_map(|(number, wave)| wave.iter().map(move |node| (number, node.clone())))
        .collect();
    output::rows(session.globals.output, answer, &rows, PREVIEWED);
    for (_, node) in &rows {
        if let Some(error) = &node.artifact_error {
            note!("{} cannot fetch the release: {error}", node.node);
        }
    }
    if let Some(to) = &answer.handoff_to {
        note!("leadership will be transferred to {to} before the leader's node is updated");
    }
    for caution in &answer.cautions {
        note!("warning: {caution}");
    }
    for blocked in &answer.blocked {
        note!("blocked: {blocked}");
    }
    if let Some(refused) = &answer.refused {
        note!(
            "the plan would be rejected: {refused}\n  help: {}",
            refused.remedy
        );
    }
}

/// Formats the release's size. Some servers report no size for a file that can still be fetched.
fn artifact(node: &PreviewNode) -> String {
    let looked = node.disk_free_bytes.is_some() && node.artifact_error.is_none();
    match node.artifact_bytes {
        None if looked => "size unknown".to_owned(),
        bytes => size(&bytes),
    }
}
