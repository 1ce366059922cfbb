//! The `rollback` command: selects the update to roll back, asks for confirmation, and follows the
//! rollback until it ends. With `--restore`, it also restores the database backups.
//!
//! In the API's types, `back` lists the nodes that a rollback would change, `takes_back` and
//! `taken_back_by` link a rollback and its update, and `beside` lists the other active plans. An
//! update is `past_no_return` once it has changed the data irreversibly.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_api::client::Error;
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::{
    Execute, PlanRef, PlanResponse, PlanWriteResponse, Restorable, RestoreRequest, RollBack,
};
use aegis_updates_api::summary::{NewestUpdate, NodeState, Summary, Verdict};
use aegis_updates_cluster::advice::wait_reasons::{Wait, WaitKind};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::{balancer_waits, estimate};
use clap::Args;
use tokio::time::{Instant, sleep};

use super::rollback_prompt::{Prompt, ask, print_restore_advice};
use crate::exit::{Exit, Failure};
use crate::follow::watch;
use crate::options::data_policy::RollbackDataArgs;
use crate::output::term::note;
use crate::plan_flow::run::execute_when_approved;
use crate::session::{CommandResult, Session};

/// How long to keep retrying the rollback request while a host is still working on its node.
const BUSY_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// Plan to roll back [default: the newest update]
    plan: Option<String>,
    /// Also restore the backups taken by `roll --snapshot`, losing later writes
    ///
    /// Cancels the update if it is still running, and works past the point of no return. Each
    /// updated node is stopped, restored from its database backup and started on its previous
    /// release. Every host needs a restore hook (`hooks.restore`).
    #[arg(long, conflicts_with = "skip_rehearsal")]
    restore: bool,
    #[command(flatten)]
    data: RollbackDataArgs,
}

pub(crate) async fn run(session: &Session, args: RollbackArgs) -> CommandResult {
    if args.restore {
        restore(session, args.plan, args.data).await
    } else {
        rollback(session, args.plan, args.data).await
    }
}

/// Rolls back the given plan, or the newest update. If the newest update is already being rolled
/// back, follows that rollback instead.
async fn rollback(
    session: &Session,
    plan_id: Option<String>,
    data: RollbackDataArgs,
) -> CommandResult {
    let summary: Summary = session.client.summary().await?;
    let is_selected = |update: &&NewestUpdate| {
        let plan_id = plan_id.as_ref();
        plan_id.is_none_or(|plan_id| *plan_id == update.plan.to_string())
    };
    let selected = summary.newest_update.as_ref().filter(is_selected);
    check_unambiguous(&summary, selected.filter(|_| plan_id.is_none()))?;
    let mut request = data.into_rollback_request();
    // Decide which plan to roll back, and confirm it.
    let id = match (selected, plan_id.as_ref()) {
        // The named plan is not the newest update.
        (None, Some(id)) => {
            let PlanResponse { plan, .. } = session.client.plan(id).await?;
            if let Some(original) = plan.takes_back {
                let message = format!(
                    "{id} is itself the rollback of {original}. To update again, run `aegis-updates roll VERSION`"
                );
                return Err(Failure::usage(message));
            }
            let nodes = nodes_to_roll_back(&plan);
            let takes_ms = estimate_ms(session, &plan, &nodes).await;
            let previous = previous_versions(&plan, &nodes);
            let question = plan_question(id, plan.version.as_deref(), &nodes, &previous, takes_ms);
            let mut warnings = quarantine_warnings(session, &plan, &nodes).await;
            warnings.extend(downtime_warning(plan.strategy.hard_fork, &nodes));
            let prompt = Prompt {
                summary: &summary,
                update: Some(&plan),
                nodes: &nodes,
                warnings: &warnings,
                question: &question,
            };
            if let Some(exit) = prompt.confirm(session, &mut request).await? {
                return Ok(exit);
            }
            id.clone()
        }
        (None, None) => {
            return Err(Failure::usage(
                "nothing to roll back: no update in the plan history has changed a node",
            ));
        }
        // Skip the prompt: the server rejects the request and gives the reason.
        (Some(update), _) if update.past_no_return => update.plan.to_string(),
        (Some(update), _) => {
            let question = update_question(&summary, update);
            // A rollback already exists. Follow it if it is still running, and otherwise stop here.
            if let Some(rollback_plan) = summary.rollback_plan() {
                note!("{question}");
                if summary
                    .progress
                    .is_none_or(|progress| progress.plan != rollback_plan)
                {
                    return Ok(Exit::Reached);
                }
                let id = rollback_plan.to_string();
                return watch::watch(session, &id, PlanStatus::RolledBack).await;
            }
            let id = update.plan.to_string();
            let response: Option<PlanResponse> = session.client.plan(&id).await.ok();
            let plan = response.as_ref().map(|it| &it.plan);
            let hard_fork = plan.is_some_and(|it| it.strategy.hard_fork);
            let nodes: Vec<&str> = update.back.iter().map(NodeName::as_str).collect();
            let mut warnings = Vec::from_iter(downtime_warning(hard_fork, &nodes));
            warnings.extend(update_warnings(&summary, update));
            let prompt = Prompt {
                summary: &summary,
                update: plan,
                nodes: &nodes,
                warnings: &warnings,
                question: &question,
            };
            if let Some(exit) = prompt.confirm(session, &mut request).await? {
                return Ok(exit);
            }
            id
        }
    };
    let exit = request_rollback(session, &id, &request).await?;
    // A host that refuses asks for `--accept-loss`, and does not know that it was given for others.
    if let Some(nodes) = request
        .accept_loss_on
        .filter(|_| exit == Exit::NeedsOperator)
    {
        note!(
            "--accept-loss applied only to {}. If another node would lose data, add it to --accept-loss-on",
            format_names(&nodes)
        );
    }
    Ok(exit)
}

/// Returns the nodes that a rollback may change: all those of an active plan, and otherwise those
/// that may still run a binary which the plan installed.
fn nodes_to_roll_back(plan: &Plan) -> Vec<&str> {
    let nodes = plan.nodes.iter().filter(|node| {
        let binaries = node.target.as_ref().zip(node.rollback_target.as_ref());
        plan.ended_at.is_none()
            || binaries.is_some_and(|(new, old)| {
                new.digest != old.digest && node.digest.is_none_or(|it| it == new.digest)
            })
    });
    nodes.map(|node| node.node.as_str()).collect()
}

/// Returns the versions to which `nodes` return.
fn previous_versions<'a>(plan: &'a Plan, nodes: &[&str]) -> Vec<&'a str> {
    let selected = plan
        .nodes
        .iter()
        .filter(|it| nodes.contains(&it.node.as_str()));
    let versions = selected.filter_map(|it| Some(it.rollback_target.as_ref()?.version.as_str()));
    Vec::from_iter(BTreeSet::from_iter(versions))
}

/// Estimates the rollback of a plan that has ended. Returns `None` if it may have to wait for a host.
async fn estimate_ms(session: &Session, plan: &Plan, nodes: &[&str]) -> Option<u64> {
    plan.ended_at.as_ref()?;
    let all = session.client.nodes().await.ok()?.nodes;
    if all.iter().any(|it| !it.reachable) {
        return None;
    }
    let selected = all.iter().filter(|it| nodes.contains(&it.node.as_str()));
    let reports = Vec::from_iter(selected.map(|it| Some(&it.remarks)));
    let kept = plan.kept_waits.iter().copied().collect();
    let optional = balancer_waits::optional_under(&plan.strategy, &kept);
    Some(estimate::rollback_duration(&reports, &plan.strategy, &optional).0)
}

/// Returns the prompt for a plan other than the newest update.
fn plan_question(
    id: &str,
    version: Option<&str>,
    nodes: &[&str],
    previous: &[&str],
    takes_ms: Option<u64>,
) -> String {
    let update = version.map_or_else(String::new, |it| format!(" (the update to {it})"));
    if nodes.is_empty() {
        return format!("Roll back plan {id}{update}?");
    }
    let target = match previous {
        [] => String::new(),
        versions => format!(", returning to {}", versions.join(" and ")),
    };
    let duration = takes_ms.map_or_else(String::new, |it| {
        format!(" (takes about {})", format_duration(it))
    });
    format!(
        "Roll back plan {id}{update} on {}{target}{duration}?",
        format_names(nodes)
    )
}

/// The rollback of a hard fork is also a hard fork.
fn downtime_warning(hard_fork: bool, nodes: &[&str]) -> Option<String> {
    (hard_fork && !nodes.is_empty()).then(|| {
        let nodes = format_names(nodes);
        format!("rolling back a hard fork stops {nodes} at once, which causes downtime")
    })
}

/// Warns of each revoked or otherwise quarantined release to which `nodes` would return. An error
/// must not prevent a rollback.
async fn quarantine_warnings(session: &Session, plan: &Plan, nodes: &[&str]) -> Vec<String> {
    let selected = plan.nodes.iter();
    let selected = selected.filter(|it| nodes.contains(&it.node.as_str()));
    let targets = selected.filter_map(|it| it.rollback_target.as_ref());
    let targets = Vec::from_iter(targets.map(|binary| binary.digest));
    let quarantine = session.client.quarantined_releases().await;
    let releases = quarantine.map(|it| it.releases).unwrap_or_default();
    let restored = releases.iter().filter(|it| targets.contains(&it.sha256));
    restored
        .map(|it| format!("{}: {}", it.version, it.why))
        .collect()
}

/// Runs `rollback --restore`. An update that is still active is cancelled first.
async fn restore(
    session: &Session,
    plan_id: Option<String>,
    data: RollbackDataArgs,
) -> CommandResult {
    let summary: Summary = session.client.summary().await?;
    let newest = summary.newest_update.as_ref().filter(|_| plan_id.is_none());
    check_unambiguous(&summary, newest)?;
    let id = plan_id.or(newest.map(|update| update.plan.to_string()));
    let id = id.ok_or_else(|| {
        Failure::usage("nothing to roll back: no update in the plan history has changed a node")
    })?;
    let Restorable { backups } = session.client.restorable_backups(&id).await?;
    let PlanResponse { plan, .. } = session.client.plan(&id).await?;
    let nodes: Vec<&str> = backups.keys().map(NodeName::as_str).collect();
    let mut cautions = quarantine_warnings(session, &plan, &nodes).await;
    cautions.extend(downtime_warning(plan.strategy.hard_fork, &nodes));
    let (version, started_at) = (
        plan.version.unwrap_or_default(),
        plan.executed_at.unwrap_or_default(),
    );
    let question = format!(
        "Roll back {version} on {} and restore the database backups taken for {id}?",
        format_names(&nodes)
    );
    cautions.push(format!(
        "all writes to these nodes since the backups will be lost; {id} started at {started_at}"
    ));
    let is_active = plan.ended_at.is_none();
    if is_active {
        cautions.push(format!(
            "{id} will be cancelled first; any node that it updates until then will also be restored"
        ));
    }
    ask(session, &question, &cautions)?;
    if is_active {
        // Cancel the update and wait until it has ended.
        let cancelled: PlanWriteResponse = session.client.cancel_plan(&id).await?;
        if !matches!(cancelled.plan, PlanRef::Whole(plan) if plan.ended_at.is_some()) {
            watch::watch(session, &id, PlanStatus::Cancelled).await?;
        }
    }
    let consent = data.into_rollback_request();
    let request = RestoreRequest {
        accept_loss: consent.accept_loss.clone(),
        accept_loss_on: consent.accept_loss_on.clone(),
    };
    let created: PlanWriteResponse = session.client.restore_backups(&id, &request).await?;
    let plan_id = created.plan.id().to_string();
    if matches!(created.plan, PlanRef::Whole(plan) if plan.status == PlanStatus::Pending) {
        let execute = Execute {
            plan_id: plan_id.clone(),
            revision: None,
            basis: None,
        };
        if !execute_when_approved(session, &execute, false).await? {
            return Ok(Exit::NeedsOperator);
        }
    }
    let exit = watch::watch(session, &plan_id, PlanStatus::RolledBack).await?;
    if exit != Exit::Reached
        && let Ok(response) = session.client.plan(&plan_id).await
    {
        print_restore_advice(&response.plan, &consent);
    }
    Ok(exit)
}

/// Requests the rollback and follows it. Retries for up to `BUSY_TIMEOUT` while the cluster is not
/// ready.
async fn request_rollback(session: &Session, id: &str, body: &RollBack) -> CommandResult {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    let (mut last_reason, mut retried) = (String::new(), false);
    let was_active = is_active(session, id).await;
    loop {
        // The first request has used the key from `--idempotency-key`.
        let key = session.globals.idempotency_key.clone();
        let key = key.map(|key| if retried { key + "-remaining" } else { key });
        let request = session.client.roll_back_plan_keyed(id, body, key);
        // If the plan has ended, the response contains a new plan that performs the rollback.
        let outcome = watch::post_and_watch(session, request, |_| PlanStatus::RolledBack).await;
        // The rollback of an active plan omits nodes that were skipped. A second request, after the
        // plan has ended, includes them.
        if matches!(outcome, Ok(Exit::PlanFailed | Exit::Reached)) {
            let (marked_down, others) = remaining_nodes(session, id).await;
            if was_active && !retried && !others.is_empty() {
                note!("some nodes are not rolled back yet; rolling them back now");
                retried = true;
                continue;
            }
            if others.is_empty() && !marked_down.is_empty() {
                note!(
                    "Every node is rolled back except those marked down: {}. When one returns, `aegis-updates status` shows how to finish.",
                    format_names(&marked_down)
                );
            }
        }
        let why = match &outcome {
            Err(Failure::Client(Error::Refused(refused))) if refused.is_not_ready() => {
                refused.body.error.clone()
            }
            _ => return outcome,
        };
        if Instant::now() >= deadline {
            return outcome;
        }
        if why != last_reason {
            note!("waiting to start the rollback: {why}");
            last_reason = why;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Fails if a plan other than the newest update or its rollback is active, because it is then
/// unclear which plan to roll back.
fn check_unambiguous(summary: &Summary, update: Option<&NewestUpdate>) -> Result<(), Failure> {
    let Some(update) = update else {
        return Ok(());
    };
    let active_id = summary.progress.iter().map(|progress| &progress.plan);
    let mut others = active_id.chain(&summary.beside).filter(|active_id| {
        **active_id != update.plan && Some(**active_id) != update.taken_back_by
    });
    match others.next() {
        None => Ok(()),
        Some(other) => Err(Failure::usage(format!(
            "specify the plan to roll back: `aegis-updates rollback {other}` for the active plan, or \
             `aegis-updates rollback {}` for the update to {}",
            update.plan, update.to
        ))),
    }
}

/// Returns whether the plan has not ended yet. Returns `true` if the plan cannot be read.
async fn is_active(session: &Session, id: &str) -> bool {
    let response: Result<PlanResponse, _> = session.client.plan(id).await;
    !response.is_ok_and(|response| response.plan.ended_at.is_some())
}

/// If `id` is the newest update, returns the nodes that may still run its release: those that are
/// marked down, and the others.
async fn remaining_nodes(session: &Session, id: &str) -> (Vec<String>, Vec<String>) {
    let Ok(summary) = session.client.summary().await else {
        return Default::default();
    };
    let update = summary.newest_update.as_ref();
    let Some(update) = update.filter(|update| update.plan.to_string() == id) else {
        return Default::default();
    };
    let (mut marked_down, mut others) = (Vec::new(), Vec::new());
    for node in &summary.nodes {
        if node.marked_down {
            marked_down.push(node.node.to_string());
        } else if update.back.contains(&node.node) {
            others.push(node.node.to_string());
        }
    }
    (marked_down, others)
}

/// Returns the confirmation prompt for rolling back `update`, with warnings. If a rollback is
/// running or has finished, returns a message that reports this instead.
#[cfg(feature = "testing")]
pub fn rollback_question(summary: &Summary, update: &NewestUpdate) -> String {
    let question = update_question(summary, update);
    if summary.rollback_plan().is_some() || update.back.is_empty() {
        return question;
    }
    crate::output::wrap::with_warnings(question, &update_warnings(summary, update))
}

/// Returns the confirmation prompt without its warnings.
fn update_question(summary: &Summary, update: &NewestUpdate) -> String {
    let (to, from) = (&update.to, &update.from);
    let running_plan = summary.progress.map(|progress| progress.plan);
    match summary.rollback_plan() {
        Some(rollback_plan) if running_plan == Some(rollback_plan) => {
            return format!("{to} is already being rolled back by {rollback_plan}");
        }
        Some(rollback_plan) => {
            return format!(
                "{to} was already rolled back by {rollback_plan}.\nTo roll back an earlier update, find it with `aegis-updates plan list`\nand run `aegis-updates rollback PLAN`"
            );
        }
        None => {}
    }
    if update.back.is_empty() {
        return format!("No node runs {to} yet. Roll back {}?", update.plan);
    }
    let nodes: Vec<&str> = update.back.iter().map(NodeName::as_str).collect();
    let (nodes, duration) = (format_names(&nodes), format_duration(update.back_takes_ms));
    let duration = if unreachable_host_warning(summary, update).is_some() {
        "it may have to wait".to_owned()
    } else {
        format!("takes about {duration}")
    };
    format!("Roll back {nodes} from {to} to {from} ({duration})?")
}

fn update_warnings(summary: &Summary, update: &NewestUpdate) -> Vec<String> {
    let (to, from) = (&update.to, &update.from);
    if update.back.is_empty() {
        return Vec::from_iter(unreachable_host_warning(summary, update));
    }
    // Warn only about problems on individual nodes. The rollback itself is the remedy for
    // cluster-wide ones.
    let is_about_node = |wait: &Wait| {
        let mut nodes = summary.nodes.iter();
        nodes.any(|node| wait.subject.as_deref() == Some(node.node.as_str()))
    };
    let urgent = summary.waits.iter();
    let urgent = urgent.filter(|wait| wait.kind == WaitKind::NeedsPerson && is_about_node(wait));
    let mut cautions: Vec<String> = urgent.map(|wait| wait.detail.clone()).collect();
    if !update.gives_up_writes_on.is_empty() {
        let nodes: Vec<&str> = update
            .gives_up_writes_on
            .iter()
            .map(NodeName::as_str)
            .collect();
        cautions.push(format!(
            "{to} changed the data format, so writes to {} since the update will be discarded",
            format_names(&nodes)
        ));
    }
    if let Some(why) = &update.back_to_revoked {
        cautions.push(format!("{from}: {why}"));
    }
    if summary.verdict == Verdict::Starting {
        cautions.push(summary.headline.clone());
    }
    // Warn about nodes that run the release but are not part of this rollback.
    let unaffected = summary
        .nodes
        .iter()
        .filter(|node| node.version.as_ref() == Some(to) && !update.back.contains(&node.node));
    let unaffected: Vec<&str> = unaffected.map(|node| node.node.as_str()).collect();
    if !unaffected.is_empty() {
        let unaffected = format_names(&unaffected);
        cautions.push(format!(
            "{unaffected} will stay on {to}, because this update did not install it there"
        ));
    }
    cautions.extend(unreachable_host_warning(summary, update));
    cautions
}

/// Explains why an unreachable host would stall the rollback, and how to proceed without it.
fn unreachable_host_warning(summary: &Summary, update: &NewestUpdate) -> Option<String> {
    if let Some(node) = summary.nodes.iter().find(|it| it.other_version.is_some()) {
        return Some(format!(
            "{} runs another version of aegis-updates, so the rollback can wait until every host is upgraded",
            node.node
        ));
    }
    // `in_balancer` is unknown while a node's daemon is unreachable.
    let unreachable = summary
        .nodes
        .iter()
        .filter(|node| node.in_balancer.is_none());
    let unreachable: Vec<&NodeName> = unreachable.map(|node| &node.node).collect();
    let first = unreachable
        .first()
        .filter(|_| summary.verdict != Verdict::Starting)?;
    let total = summary.nodes.len();
    if total - unreachable.len() <= majority(total) {
        return Some(format!(
            "{first} is unreachable. If its database is down, stopping another node would lose the majority, so the \
             rollback waits. Start that host, or have an administrator run `aegis-updates cluster remove {first}`"
        ));
    }
    let is_awaited = |node: &&NodeState| {
        unreachable.contains(&&node.node) && !node.marked_down && update.back.contains(&node.node)
    };
    let awaited = &summary.nodes.iter().find(is_awaited)?.node;
    Some(format!(
        "the rollback waits for {awaited}, which is unreachable. To finish without it, run \
         `aegis-updates node mark-down {awaited} --reason TEXT`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prompt_names_the_nodes_and_the_downtime_of_a_hard_fork() {
        let nodes = ["a", "b"];
        let question = plan_question("p-9", Some("0.3.0"), &nodes, &["0.2.6"], Some(10_000));
        assert_eq!(
            question,
            "Roll back plan p-9 (the update to 0.3.0) on a, b, returning to 0.2.6 (takes about 10 s)?"
        );
        let warning = downtime_warning(true, &nodes).unwrap();
        assert!(warning.contains("stops a, b at once") && warning.contains("downtime"));
        assert_eq!(downtime_warning(false, &nodes), None);
    }
}
