//! Shows the findings of a plan's rehearsal as soon as it ends, and asks whether to continue if
//! requests would fail or a rollback would lose data.
//!
//! The cluster pauses the plan for that question, so it survives a closed terminal and a change of
//! leader. A plan with nothing to decide never waits for the CLI.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _, stderr, stdin};
use std::sync::{Mutex, OnceLock, PoisonError};

use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::plan::{NodeStatus, Plan, PlanNode, PlanStatus};
use aegis_updates_api::plans::{CreatePlan, PlanResponse};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::base::version;
use aegis_updates_model::plans::data_policy::REVIEW_PAUSE;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::spec::Kind;
use tokio::sync::oneshot;

use super::watch;
use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::output;
use crate::output::term::{self, note, remark};
use crate::session::{CommandResult, Session};

/// Each plan's nodes as they were when this command printed their findings.
static SHOWN: Mutex<BTreeMap<PlanId, Vec<PlanNode>>> = Mutex::new(BTreeMap::new());

/// The warnings that this command printed with its preview.
pub(super) static PREVIEWED: OnceLock<Vec<String>> = OnceLock::new();

pub(super) fn is_interactive(session: &Session) -> bool {
    !session.globals.yes && session.globals.output == Format::Table && stdin().is_terminal()
}

/// Returns whether this plan can pause for a question after its rehearsal. Warns if only the
/// cluster version prevents that.
pub(super) async fn can_review(session: &Session, body: &CreatePlan) -> Result<bool, Failure> {
    if !is_interactive(session) || body.kind == Kind::Drain || body.skip_rehearsal {
        return Ok(false);
    }
    let cluster: Cluster = session.client.cluster().await?;
    let is_supported = cluster.version >= version::Cluster::THIRD;
    if !is_supported && body.kind == Kind::Update {
        note!(
            "warning: below cluster version 3, a roll continues even if a rollback would lose data. To check first, replace `roll` with `plan preview --rehearse`"
        );
    }
    Ok(is_supported)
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
    let lines = watch::totals::notable(plan, is_previewed);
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

pub(super) fn awaits_review(plan: &Plan) -> bool {
    plan.status == PlanStatus::Paused
        && !plan.cancelling
        && plan.detail.as_deref() == Some(REVIEW_PAUSE)
}

/// Prints the report of a plan that awaits its review.
pub(super) fn print_pause(plan: &Plan) {
    if let Some(text) = take(plan) {
        remark(&text);
    }
    let id = plan.id;
    output::line(&format!(
        "{id} is paused before its first node, so that you can review the rehearsal's findings."
    ));
    output::line(&format!("    to continue:  aegis-updates plan resume {id}"));
    output::line(&format!("    to cancel:    aegis-updates plan cancel {id}"));
}

/// Follows a plan to its end, and asks the operator if it pauses for a review.
pub(super) async fn watch_and_review(session: &Session, id: &str) -> CommandResult {
    let exit = watch::watch(session, id, PlanStatus::Completed).await?;
    review(session, id, exit, PlanStatus::Completed).await
}

/// If the plan that was followed until `exit` awaits its review, asks the operator and follows it to
/// its end. `expected` is the final status that counts as success.
pub(super) async fn review(
    session: &Session,
    id: &str,
    exit: Exit,
    expected: PlanStatus,
) -> CommandResult {
    if exit != Exit::NeedsOperator || !is_interactive(session) {
        return Ok(exit);
    }
    let plan = fetch(session, id).await?;
    if !awaits_review(&plan) {
        return Ok(exit);
    }
    let Some(is_confirmed) = ask(plan.kind).await else {
        remark("");
        note!("no decision was made, so {id} stays paused");
        return Ok(exit);
    };
    // The reply must not end a later pause, such as that of a canary.
    if awaits_review(&fetch(session, id).await?) {
        let action = if is_confirmed { "resume" } else { "cancel" };
        // The request that created the plan has used the key from `--idempotency-key`.
        let key = session.globals.idempotency_key.as_ref();
        let key = key.map(|key| format!("{key}-{action}"));
        if is_confirmed {
            session.client.resume_plan_keyed(id, key).await?;
        } else {
            session.client.cancel_plan_keyed(id, key).await?;
        }
    } else {
        note!("your reply was not applied, because {id} was resumed or ended in the meantime");
    }
    watch::watch(session, id, expected).await
}

async fn fetch(session: &Session, id: &str) -> Result<Plan, Failure> {
    let PlanResponse { plan, .. } = session.client.plan(id).await?;
    Ok(plan)
}

/// Returns the operator's decision, or `None` after Ctrl-C or the end of the input.
async fn ask(kind: Kind) -> Option<bool> {
    let verb = match kind {
        Kind::Restart => "Restart",
        Kind::Rollback => "Roll back",
        Kind::Update | Kind::Drain => "Roll",
    };
    let reply = async {
        let (sender, receiver) = oneshot::channel();
        // A blocking task would keep the runtime from shutting down after Ctrl-C.
        std::thread::spawn(move || sender.send(read_decision(verb)));
        receiver.await.ok().flatten()
    };
    tokio::select! {
        // Listen for Ctrl-C before the question appears.
        biased;
        _ = tokio::signal::ctrl_c() => None,
        decision = reply => decision,
    }
}

/// Asks until the reply is clear, so that an Enter pressed during the rehearsal decides nothing.
fn read_decision(verb: &str) -> Option<bool> {
    loop {
        let _ = write!(stderr(), "{verb} anyway? [y/n] ");
        let line = stdin().lines().next()?.ok()?;
        match line.trim().to_lowercase().as_str() {
            "y" | "yes" => return Some(true),
            "n" | "no" => return Some(false),
            _ => {}
        }
    }
}
