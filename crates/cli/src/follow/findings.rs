//! Shows the findings of a plan's rehearsal as soon as it ends, and only once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, OnceLock, PoisonError};

use aegis_updates_api::outcome::PlanOutcome;
use aegis_updates_api::plan::{NodeStatus, Plan, PlanNode};
use aegis_updates_api::plans::{PlanResponse, Preview};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::review::Risk;
use aegis_updates_model::plans::spec::Kind;

use super::totals;
use crate::exit::Failure;
use crate::output;
use crate::output::term::{self, note, remark};
use crate::session::Session;

/// Each plan's nodes as they were when this command printed their findings.
static SHOWN: Mutex<BTreeMap<PlanId, Vec<PlanNode>>> = Mutex::new(BTreeMap::new());

/// The warnings that this command printed with its preview.
static PREVIEWED: OnceLock<Vec<String>> = OnceLock::new();

/// The kinds of data that a restart forgets, and that this command has listed on stderr.
static MENTIONED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Records that the `warnings` of a preview were printed, so that no finding repeats them.
pub(crate) fn record_previewed(preview: &Preview, warnings: Vec<String>) {
    PREVIEWED.get_or_init(|| warnings);
    let nodes = preview.waves.iter().flatten();
    let mut mentioned = MENTIONED.lock().unwrap_or_else(PoisonError::into_inner);
    mentioned.extend(nodes.flat_map(|it| it.forecast.forgets.clone()));
}

/// Returns the kinds of forgotten data that the final report can omit, as `was_shown` does for the rest.
pub(super) fn mentioned() -> BTreeSet<String> {
    let mentioned = MENTIONED.lock().unwrap_or_else(PoisonError::into_inner);
    match term::is_one_stream() {
        true => mentioned.clone(),
        false => BTreeSet::new(),
    }
}

/// Returns the findings to print, once, when every node has been rehearsed.
pub(super) fn take(plan: &Plan) -> Option<String> {
    // A drain's own report shows its findings.
    if plan.kind == Kind::Drain {
        return None;
    }
    let is_staging =
        |node: &PlanNode| matches!(node.status, NodeStatus::Pending | NodeStatus::Staging);
    let mut shown = SHOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if plan.nodes.iter().any(is_staging) || shown.contains_key(&plan.id) {
        return None;
    }
    shown.insert(plan.id, plan.nodes.clone());
    let is_previewed = |_: &PlanNode, finding: &NodeFinding| {
        PREVIEWED
            .get()
            .is_some_and(|it| it.iter().any(|it| it.ends_with(&finding.text)))
    };
    let mut mentioned = MENTIONED.lock().unwrap_or_else(PoisonError::into_inner);
    let lines = totals::notable(plan, &mentioned, is_previewed);
    mentioned.extend(totals::forgotten(plan));
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Prints the findings when the first node is granted, which precedes its drain.
pub(super) async fn print_before(session: &Session, fact: &Fact) {
    let is_shown = |id: &PlanId| SHOWN.lock().is_ok_and(|shown| shown.contains_key(id));
    if let Fact::NodeStatus { plan: id, to, .. } = fact
        && to == "Granted"
        && !is_shown(id)
        && let Ok(plan) = fetch(session, &id.to_string()).await
        && let Some(text) = take(&plan)
    {
        remark(&text);
    }
}

/// Whether the final report can omit a finding. If only stdout is redirected, it stays complete.
pub(super) fn was_shown(plan: PlanId, node: &PlanNode, finding: &NodeFinding) -> bool {
    let shown = SHOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut earlier = shown
        .get(&plan)
        .into_iter()
        .flatten()
        .filter(|it| it.node == node.node);
    // This one concerns what clients did during the plan, so the report repeats it.
    finding.kind != FindingKind::StrandsWrites
        && term::is_one_stream()
        && earlier.any(|it| it.data_notes.contains(&finding.text))
}

/// Returns whether the plan is paused for a review, and has changed no node yet.
pub(super) fn awaits_review(plan: &Plan) -> bool {
    plan.outcome == PlanOutcome::Paused
        && !plan.paused_for.is_empty()
        && plan.cost.max_out_of_rotation == 0
}

/// Prints the report of a plan that awaits its review.
pub(super) fn print_pause(plan: &Plan) {
    if let Some(text) = take(plan) {
        remark(&text);
    }
    let (id, why) = (plan.id, Risk::describe(&plan.paused_for));
    output::line(&format!("{id} is paused before its first node: {why}."));
    output::line(&format!("    to continue:  aegis-updates plan resume {id}"));
    output::line(&format!("    to cancel:    aegis-updates plan cancel {id}"));
}

/// Explains a pause for a review to a caller whose standard output is a document.
pub(super) fn note_pause(plan: &Plan) {
    if plan.outcome == PlanOutcome::Paused && !plan.paused_for.is_empty() {
        let (id, why) = (plan.id, Risk::describe(&plan.paused_for));
        note!("{id} is paused: {why}. To continue, run `aegis-updates plan resume {id}`");
    }
}

pub(super) async fn fetch(session: &Session, id: &str) -> Result<Plan, Failure> {
    let PlanResponse { plan, .. } = session.client.plan(id).await?;
    Ok(plan)
}
