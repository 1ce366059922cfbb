//! `plan edit`, and `plan diff`, which lists a plan's edits or compares two plans.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_api::derive_request::strategy_json;
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::{
    Edit, EditPlan, PlanRef, PlanResponse, PlanWriteResponse, Revisions,
};
use aegis_updates_cluster::journal::record::actor_name;
use clap::Args;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::options::strategy::DeadlineArgs;
use crate::output;
use crate::output::Column;
use crate::output::plan::print_write_response;
use crate::output::term::note;
use crate::plan_control::print_outcome;
use crate::plan_lookup::resolve_id;
use crate::session::{CommandResult, Session};

#[derive(Debug, Args)]
pub struct EditArgs {
    /// Plan to edit [default: the active plan]
    plan: Option<String>,
    /// Download the same release from this URL instead
    ///
    /// Hosts that are still downloading start again from the new URL.
    #[arg(long)]
    url: Option<String>,
    /// Switch to the file with this SHA-256 digest (pending plans only)
    ///
    /// You become the plan's creator.
    #[arg(long, value_name = "DIGEST")]
    sha256: Option<String>,
    #[command(flatten)]
    deadlines: DeadlineArgs,
}

/// The JSON and YAML output of comparing two plans.
#[derive(Serialize)]
struct Differences<'a> {
    plans: [&'a str; 2],
    differences: &'a [Difference],
}

#[derive(Serialize)]
struct Difference {
    field: String,
    first: Value,
    second: Value,
}

const EDITS: &[Column<Edit>] = &[
    ("REVISION", |edit| edit.revision.to_string()),
    ("AT", |edit| output::cell(&edit.at)),
    ("BY", |edit| actor_name(&edit.by).to_owned()),
    ("CHANGED", |edit| {
        let reason = edit.reason.iter().map(|why| format!("reason: {why}"));
        let lines: Vec<String> = edit.changes.iter().cloned().chain(reason).collect();
        lines.join("\n")
    }),
];
const DIFFERENCES: &[Column<Difference>] = &[
    ("FIELD", |difference| difference.field.clone()),
    ("FIRST → SECOND", format_change),
];

/// Applies the requested changes to a plan and prints what changed.
pub(crate) async fn edit(session: &Session, args: EditArgs) -> CommandResult {
    let is_given = |flags: &Value| !flags.as_object().is_none_or(Map::is_empty);
    let body = EditPlan {
        deadlines: Some(strategy_json(&args.deadlines)).filter(is_given),
        binary_url: args.url,
        sha256: args.sha256,
    };
    if body.deadlines.is_none() && body.binary_url.is_none() && body.sha256.is_none() {
        let message =
            "nothing to edit: specify a change, such as `--url URL` or `--verify-deadline 10m`";
        return Err(Failure::usage(message));
    }
    let id = resolve_id(session, args.plan).await?;
    // Note the current revision, to detect whether the request adds an edit.
    let before: Revisions = session.client.plan_revisions(&id).await?;
    let response: PlanWriteResponse = session.client.edit_plan(&id, &body).await?;
    // The edit has been applied, so a failure to read the revisions is not an error.
    if let Ok(Revisions { edits, .. }) = session.client.plan_revisions(&id).await {
        match edits.last().filter(|edit| edit.revision > before.revision) {
            Some(edit) => note!("edited: {}", edit.changes.join(", ")),
            None => note!("no change: the plan already has these settings"),
        }
    }
    match &response.plan {
        // Print a pending plan itself: `status` shows little about it, and the editor needs to see
        // who must approve it now.
        PlanRef::Whole(plan) if plan.status == PlanStatus::Pending => {
            print_write_response(session, &response);
            Ok(Exit::Reached)
        }
        _ => print_outcome(session, &response).await,
    }
}

/// Lists the recent edits of a plan.
pub(crate) async fn edits(session: &Session, id: &str) -> CommandResult {
    let response: Revisions = session.client.plan_revisions(id).await?;
    match session.globals.output {
        Format::Table if response.edits.is_empty() => note!("{id} has not been edited"),
        format => output::print_rows(format, &response, &response.edits, EDITS),
    }
    output::warn_if_stale(response.stale_ms);
    Ok(Exit::Reached)
}

/// Compares the requested release, nodes and options of two plans, but not their outcomes.
pub(crate) async fn compare(session: &Session, plans: [&str; 2]) -> CommandResult {
    let first = requested_fields(session, plans[0]).await?;
    let second = requested_fields(session, plans[1]).await?;
    let fields: BTreeSet<&String> = first.keys().chain(second.keys()).collect();
    let compared = fields.into_iter().map(|field| Difference {
        field: field.clone(),
        first: first.get(field).cloned().unwrap_or_default(),
        second: second.get(field).cloned().unwrap_or_default(),
    });
    let differences: &Vec<_> = &compared
        .filter(|difference| difference.first != difference.second)
        .collect();
    let document = Differences { plans, differences };
    match session.globals.output {
        Format::Table if differences.is_empty() => {
            note!("the plans have the same release, nodes and options")
        }
        format => output::print_rows(format, &document, differences, DIFFERENCES),
    }
    Ok(Exit::Reached)
}

/// Returns what was requested for a plan, as a flat map of fields.
async fn requested_fields(session: &Session, id: &str) -> Result<BTreeMap<String, Value>, Failure> {
    let PlanResponse { plan, .. } = session.client.plan(id).await?;
    // No `..`: a new field must be either compared or listed as not requested.
    let Plan {
        kind,
        version,
        binary_url,
        sha256,
        asked_nodes,
        back_up_data,
        point_of_no_return,
        strategy,
        data_policy,
        rollback_data_policy,
        kept_waits,
        takes_back,
        // Not requested: identity, progress and outcome.
        id: _,
        created_at: _,
        status: _,
        node_statuses: _,
        outcome: _,
        losses: _,
        nodes: _,
        revision: _,
        creator: _,
        approved_by: _,
        approvals_needed: _,
        approvals_missing: _,
        executed_at: _,
        ended_at: _,
        paused_from: _,
        quorum_lost: _,
        paused_for: _,
        cancelling: _,
        epoch_fence: _,
        snapshot: _,
        rollback_in_ms: _,
        turned_for: _,
        failure: _,
        returns_in_ms: _,
        detail: _,
        detail_parts: _,
        cost: _,
        took_ms: _,
        versions: _,
        mixed: _,
        next: _,
    } = plan;
    let document = json!({
        "kind": kind,
        "version": version,
        "url": binary_url,
        "sha256": sha256,
        "nodes": asked_nodes.map_or(json!("all"), |names| json!(names)),
        "back_up_data": back_up_data,
        "irreversible": point_of_no_return.is_some(),
        "strategy": strategy,
        "kept_waits": kept_waits,
        // A pending plan stores no policy if it has the default one.
        "data": data_policy.unwrap_or_default(),
        "rollback_accept_loss": rollback_data_policy.unwrap_or_default().accept_loss,
        "rollback_of": takes_back,
    });
    let mut fields = BTreeMap::new();
    flatten(String::new(), document, &mut fields);
    Ok(fields)
}

/// Flattens nested objects. Each value keeps its innermost key, which corresponds to the name of
/// its flag.
fn flatten(name: String, value: Value, fields: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(inner) => inner
            .into_iter()
            .for_each(|(name, value)| flatten(name, value, fields)),
        value => drop(fields.insert(name, value)),
    }
}

fn format_change(difference: &Difference) -> String {
    let Difference { first, second, .. } = difference;
    format!("{} → {}", output::cell(first), output::cell(second))
}
