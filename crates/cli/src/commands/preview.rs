//! The `plan preview` command: shows what a plan would do and what would block it, without creating
//! it. With `--simulate`, it shows the outcome of dry runs under several failure scenarios.

use std::collections::BTreeMap;

use aegis_updates_api::member::PreviewNode;
use aegis_updates_api::plans::{CreatePlan, DryRunOutcome, DryRunResponse, Preview};
use aegis_updates_model::base::duration::format_duration;

use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::output;
use crate::output::term::note;
use crate::output::{Column, columns, size};
use crate::plan_flow::forecast::describe_clients;
use crate::plan_flow::prompt::describe_release;
use crate::session::{CommandResult, Session};

/// Each row is a tuple. Field `0` is the number of the wave, and field `1` is the node.
const PREVIEW_COLUMNS: &[Column<(usize, PreviewNode)>] = columns![(usize, PreviewNode):
    "NODE" 1.node, "WAVE" 0, "LEADER" 1.leads, "RUNNING" 1.running, "UP TO DATE" 1.already_there,
    "DISK FREE" 1.disk_free_bytes as size, "RELEASE SIZE" 1 as format_artifact_size,
];

const DRY_RUN_COLUMNS: &[Column<DryRunOutcome>] = columns![DryRunOutcome:
    "SCENARIO" when, "RESULT" status, "VERSIONS" runs as format_version_counts, "MAX DRAINED" away_most,
    "DURATION" took_ms as format_elapsed,
];

/// Runs `--simulate`: prints the outcome of a dry run of the plan for each failure scenario.
async fn run_simulation(session: &Session, body: &CreatePlan) -> CommandResult {
    let response: DryRunResponse = session.client.simulate_plan(body).await?;
    output::print_rows(
        session.globals.output,
        &response,
        &response.played,
        DRY_RUN_COLUMNS,
    );
    if let Some(caution) = &response.caution {
        note!("warning: {caution}");
    }
    note!("this was a simulation: no node was changed, and the durations assume a small database");
    note!(
        "it does not wait for approvals, holds, update windows, backups or a resume after a canary"
    );
    Ok(Exit::Reached)
}

fn format_version_counts(counts: &BTreeMap<String, usize>) -> String {
    let counts = counts
        .iter()
        .map(|(version, count)| format!("{version} on {count}"));
    counts.collect::<Vec<_>>().join(", ")
}

fn format_elapsed(ms: &u64) -> String {
    format_duration(*ms)
}

/// Prints a preview or a dry run. A preview exits with `Exit::Refused` if the plan could not start
/// now.
pub(crate) async fn preview(session: &Session, body: &CreatePlan, simulate: bool) -> CommandResult {
    if simulate {
        return run_simulation(session, body).await;
    }
    Ok(if fetch_and_print(session, body).await?.ready {
        Exit::Reached
    } else {
        Exit::Refused
    })
}

/// Requests a preview and prints it, unless a rehearsal will print its own JSON or YAML.
pub(crate) async fn fetch_and_print(
    session: &Session,
    body: &CreatePlan,
) -> Result<Preview, Failure> {
    let preview: Preview = session.client.preview_plan(body).await?;
    // A rehearsal prints its plan afterwards, and JSON or YAML output must be a single document.
    if !body.rehearse_only || !preview.ready || session.globals.output == Format::Table {
        print_preview(session, &preview);
    }
    Ok(preview)
}

fn print_preview(session: &Session, response: &Preview) {
    let waves = (1..).zip(&response.waves);
    let rows: Vec<_> = waves
        .flat_map(|(number, wave)| wave.iter().map(move |node| (number, node.clone())))
        .collect();
    output::print_rows(session.globals.output, response, &rows, PREVIEW_COLUMNS);
    for (_, node) in &rows {
        if let Some(error) = &node.artifact_error {
            note!("{} cannot stage the release: {error}", node.node);
        }
    }
    if let Some(release) = describe_release(response) {
        note!("{release}");
    }
    if let Some(new_leader) = &response.handoff_to {
        note!(
            "the leadership of aegis-updates will be transferred to {new_leader} before that leader's node is updated"
        );
    }
    for line in describe_clients(response).lines() {
        note!("{line}");
    }
    for caution in &response.cautions {
        note!("warning: {caution}");
    }
    for blocked in &response.blocked {
        note!("blocked: {blocked}");
    }
    if let Some(refused) = &response.refused {
        note!(
            "the plan would be rejected: {refused}\n  help: {}",
            refused.remedy
        );
    }
}

/// Formats the release's size. Some servers report no size for a file that can still be fetched.
fn format_artifact_size(node: &PreviewNode) -> String {
    let was_checked = node.disk_free_bytes.is_some() && node.artifact_error.is_none();
    match node.artifact_bytes {
        None if was_checked => "size unknown".to_owned(),
        bytes => size(&bytes),
    }
}
