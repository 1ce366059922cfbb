//! The report that is printed when a plan ends or stops for an operator.

use std::collections::BTreeSet;

use aegis_updates_api::plan::{NodeStatus, Plan, PlanStatus};
use aegis_updates_api::summary::{NodeState, Summary, Verdict};
use aegis_updates_cluster::advice::wait::Wait;
use aegis_updates_cluster::advice::wait_reasons::{
    PAUSED, ROLLBACK_FAILED, UNIT_NOT_RELOADED, describe_failed_rollback, states_plan_detail,
};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::spec::{Binary, Kind};

use super::{findings, totals};
use crate::options::data_policy::notes;
use crate::output::status;
use crate::output::wrap::{WIDTH, wrapped};

/// Renders the final report of a plan: its outcome, how long nodes were out of rotation, and how to
/// roll it back.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn receipt(plan: &Plan, summary: Option<&Summary>) -> Vec<String> {
    let id = plan.id;
    if plan.is_drained() {
        return drained_report(plan);
    }
    let took = plan
        .took_ms
        .map_or_else(String::new, |ms| format!(" after {}", format_duration(ms)));
    let why = plan.reason().map(|why| format!(": {why}"));
    let why = why.unwrap_or_default();
    let is_done = matches!(plan.status, PlanStatus::Completed | PlanStatus::RolledBack);
    let outcome_text = match plan.status {
        _ if is_ended_drain(plan) => match still_out(plan, summary) {
            Some(text) => format!("The drain ended{took}. {text}."),
            None if summary.is_none_or(|it| is_in_later_plan(plan, it)) => {
                format!("The drain ended{took}.")
            }
            None => format!("Done{took}: {} back in service.", format_nodes(plan)),
        },
        PlanStatus::Completed => {
            let version = join_versions(plan.nodes.iter().flat_map(|node| &node.target));
            format!("Done{took}: {} on {version}.", format_nodes(plan))
        }
        PlanStatus::RolledBack => describe_rollback(plan, &took) + &why,
        PlanStatus::Failed => format!("{id} failed{took}{why}"),
        PlanStatus::Cancelled => format!("{id} was cancelled{took}{why}"),
        // The status screen that is appended below already shows the reason.
        PlanStatus::Paused if summary.is_some_and(|it| leads_with_pause(it, plan)) => {
            format!("{id} is paused.")
        }
        PlanStatus::Paused => format!("{id} is paused{why}"),
        status => format!("{id} is {status:?}{why}"),
    };
    let mut lines = wrapped(&outcome_text, WIDTH, "    ");
    // Until the plan has ended, the figures omit a node that is still out of rotation.
    if plan.ended_at.is_some() {
        lines.extend(totals::rows(plan));
    }
    // A drain's findings describe a reboot, and are stale once the drain has ended.
    if plan.kind != Kind::Drain {
        lines.extend(totals::notable(
            plan,
            &findings::mentioned(),
            |node, note| findings::was_shown(id, node, note),
        ));
    }
    let cost = &plan.cost;
    // A rollback recovers no lost data, so it must not appear to be the remedy.
    let can_be_undone =
        plan.kind == Kind::Update && plan.point_of_no_return.is_none() && plan.losses.is_empty();
    if plan.status == PlanStatus::Completed && can_be_undone && cost.max_out_of_rotation > 0 {
        let flags = crate::options::data_policy::rollback_flags(plan);
        lines.push(format!("To roll back:  aegis-updates rollback {id}{flags}"));
    }
    if let Some(summary) = summary {
        if let Some(update) = summary.newest_update.as_ref().filter(|it| it.plan == id) {
            lines.extend(status::quarantine_notice(update, &summary.waits));
        }
        if !is_done || summary.verdict != Verdict::Ok {
            let rest = without_outcome(summary, plan);
            lines.push(String::new());
            lines.extend(status::screen(&rest, false));
        } else {
            let waits = summary.waits.iter().filter(|wait| concerns(wait, plan));
            for wait in waits.filter(|wait| wait.code == UNIT_NOT_RELOADED) {
                lines.push(String::new());
                lines.extend(status::sentence(wait));
            }
        }
    }
    lines
}

/// Returns whether the summary's headline, which is its first wait, is the pause of `plan`.
fn leads_with_pause(summary: &Summary, plan: &Plan) -> bool {
    let first = summary.waits.first();
    summary.verdict == Verdict::Attention && first.is_some_and(|it| states_plan_detail(it, plan.id))
}

/// Describes what a paused plan may still do after the command has exited.
pub(super) fn pause_outlook(plan: &Plan, summary: Option<&Summary>) -> Option<String> {
    let subject = Some(plan.id.to_string());
    let mut waits = summary?.waits.iter();
    status::outlook(waits.find(|wait| wait.code == PAUSED && wait.subject == subject)?)
}

pub(super) fn is_ended_drain(plan: &Plan) -> bool {
    plan.kind == Kind::Drain && plan.status == PlanStatus::Completed
}

/// Whether an active plan has taken over the node of an ended drain.
fn is_in_later_plan(plan: &Plan, summary: &Summary) -> bool {
    let mut waits = summary.waits.iter().filter(|wait| concerns(wait, plan));
    waits.any(|wait| ["drained", "host_working", "host_silent"].contains(&wait.code.as_str()))
}

/// Describes the node of an ended drain, if it is not in rotation. A drain also ends while its
/// database is down or starting, and the node then returns later.
///
/// The node may also have returned and failed since, so the text states only the present.
pub(super) fn still_out(plan: &Plan, summary: Option<&Summary>) -> Option<String> {
    let summary = summary.filter(|it| is_ended_drain(plan) && !is_in_later_plan(plan, it))?;
    let was_drained = |state: &&NodeState| plan.nodes.iter().any(|node| node.node == state.node);
    let mut states = summary.nodes.iter().filter(was_drained);
    let state = states.find(|state| state.in_balancer != Some(true))?;
    let node = &state.node;
    Some(match state.in_balancer {
        Some(_) => format!(
            "At present, {node} is not back in service. It returns once its database is healthy and its \
             data has been checked"
        ),
        None => format!("At present, the daemon on {node} is unreachable"),
    })
}

/// Describes a plan that ended as `RolledBack`. The versions come from the plan, because a database
/// that is down reports none.
fn describe_rollback(plan: &Plan, took: &str) -> String {
    let id = plan.id;
    let restored = || {
        plan.nodes
            .iter()
            .filter(|it| it.status == NodeStatus::RolledBack)
    };
    let versions = join_versions(restored().flat_map(|node| &node.rollback_target));
    let target = match plan.kind {
        Kind::Restart => "the previous settings",
        _ if versions.is_empty() => "the previous version",
        _ => &versions,
    };
    // A node that fails before its restart also ends as `RolledBack`.
    let may_precede_restart = plan.turned_for.is_some_and(Class::may_precede_restart);
    match restored().collect::<Vec<_>>()[..] {
        [] => {
            format!("{id} stopped{took}, leaving every node unchanged")
        }
        [node] if may_precede_restart => {
            format!("{id} stopped{took}, leaving {} on {target}", node.node)
        }
        _ => format!("Rolled back to {target}{took}"),
    }
}

fn join_versions<'a>(binaries: impl Iterator<Item = &'a Binary>) -> String {
    let versions: BTreeSet<&str> = binaries.map(|binary| binary.version.as_str()).collect();
    Vec::from_iter(versions).join(" and ")
}

/// Returns the summary without the parts that repeat why `plan` failed, or its quarantine.
fn without_outcome(summary: &Summary, plan: &Plan) -> Summary {
    let mut rest = summary.clone();
    rest.not_begun = rest.not_begun.filter(|attempt| attempt.plan != plan.id);
    if summary.verdict == Verdict::Attention && plan.detail.is_some() {
        rest.newest_update = rest.newest_update.filter(|update| update.plan != plan.id);
    }
    if let Some(update) = &mut rest.newest_update {
        update.in_quarantine &= update.plan != plan.id;
    }
    let mut nodes = plan.nodes.iter();
    let failed_node = nodes.find(|it| it.status == NodeStatus::NeedsOperator);
    // A plan's reason includes its node's failure only if the plan has data checks.
    let has_cause = failed_node.is_none() || plan.data_policy.is_some();
    for wait in &mut rest.waits {
        if has_cause && wait.code == ROLLBACK_FAILED && wait.subject == Some(plan.id.to_string()) {
            wait.detail = describe_failed_rollback(plan.id, failed_node.map(|it| &it.node));
        }
    }
    rest
}

/// Lists the plan's nodes by name, or returns their count if there are more than five.
fn format_nodes(plan: &Plan) -> String {
    let names: Vec<&str> = plan.nodes.iter().map(|node| node.node.as_str()).collect();
    match names.len() {
        ..=5 => names.join(", "),
        count => format!("{count} nodes"),
    }
}

pub(super) fn concerns(wait: &Wait, plan: &Plan) -> bool {
    let mut names = plan.nodes.iter().map(|node| node.node.as_str());
    names.any(|name| wait.subject.as_deref() == Some(name))
}

/// Renders the message that the node is drained, with what a reboot keeps and loses.
fn drained_report(plan: &Plan) -> Vec<String> {
    let names: Vec<&str> = plan.nodes.iter().map(|node| node.node.as_str()).collect();
    let (names, remaining) = (
        names.join(", "),
        format_duration(plan.returns_in_ms.unwrap_or_default()),
    );
    let is_running = plan.nodes.iter().all(|node| node.healthy == Some(true));
    let database = if is_running {
        "still running"
    } else {
        "not healthy"
    };
    let outlooks = plan.nodes.iter().filter_map(|node| node.outlook);
    let advice = reboot_advice(outlooks.max());
    let headline = format!("{names} is drained and its database is {database}. {advice}");
    let mut lines = wrapped(&headline, WIDTH, "");
    lines.extend(notes(plan));
    lines.extend([
        format!("It returns to service automatically in {remaining}. To return it sooner, run:"),
        format!("    aegis-updates node undrain {names}"),
    ]);
    lines
}

/// Recommends a reboot only if the host confirmed an export and named no loss.
fn reboot_advice(outlook: Option<Outlook>) -> &'static str {
    match outlook {
        Some(Outlook::RebootMayLoseData) => "A reboot can still lose data.",
        Some(Outlook::RebootKeepsData) => "You can reboot the host now.",
        _ => {
            "Its daemon reported no export, so a reboot may lose whatever the database holds only in \
             memory. For Aegis, that includes the secrets and the shield's settings, and the node also \
             misses the SQL writes that its peers accept meanwhile."
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Outlook, reboot_advice};

    #[test]
    fn reboot_is_recommended_only_after_an_export_without_a_loss() {
        assert!(reboot_advice(None).contains("a reboot may lose"));
        assert_eq!(
            reboot_advice(Some(Outlook::RebootKeepsData)),
            "You can reboot the host now."
        );
        assert_eq!(
            reboot_advice(Some(Outlook::RebootMayLoseData)),
            "A reboot can still lose data."
        );
    }
}
