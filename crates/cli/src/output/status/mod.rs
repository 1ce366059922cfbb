//! Renders the cluster summary as text, for `status`, `explain` and the commands that follow a plan.
//!
//! The summary contains a verdict (the cluster's overall state, such as OK or ATTENTION), the state
//! of each node, and a list of waits. A wait is a condition that the cluster is waiting on or
//! reporting, with the commands that resolve it. A `Passing` wait is transient, and an `Offer` is
//! informational.
//!
//! In the API's types, `GoingBack`, `back` and `taken_back_by` refer to a rollback, and `beside`
//! lists the other active plans.

mod nodes;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use aegis_updates_api::plan::PlanStatus;
use aegis_updates_api::plans::Explanation;
use aegis_updates_api::summary::{NewestUpdate, Summary, Verdict};
use aegis_updates_cluster::advice::wait_reasons::{
    Help, ROLLBACK_FAILED, Wait, WaitKind, states_plan_detail,
};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::text::format_names;

use crate::output;
use crate::output::term;
use crate::output::wrap::{WIDTH, wrapped};

const PROGRESS_BAR_WIDTH: usize = 20;
/// Maximum number of waits with the same code to print in full. An unreachable rack, for example,
/// causes one per host.
const MAX_SIMILAR_WAITS: usize = 5;

/// Prints the status screen, followed by the commands that cancel the running plans.
pub(crate) fn print_screen(summary: &Summary) {
    let mut lines = screen(summary, is_coloured());
    lines.extend(cancel_hints(summary));
    term::verbatim(lines.join("\n").trim_end());
}

/// Returns the commands that cancel the running plans, so that an operator does not have to look
/// them up during an incident.
fn cancel_hints(summary: &Summary) -> Vec<String> {
    let is_running = matches!(summary.verdict, Verdict::Updating | Verdict::Restarting);
    let Some(progress) = summary.progress.filter(|_| is_running) else {
        return Vec::new();
    };
    let plans = std::iter::once(&progress.plan).chain(&summary.beside);
    let hints =
        plans.map(|plan| format!("    to cancel {plan}:  aegis-updates plan cancel {plan}"));
    let hints = if summary.beside.is_empty() {
        vec![format!(
            "    to cancel:  aegis-updates plan cancel {}",
            progress.plan
        )]
    } else {
        hints.collect()
    };
    [vec![String::new()], hints].concat()
}

/// Returns whether to use colour: stdout is a terminal and `NO_COLOR` is unset or empty.
pub(crate) fn is_coloured() -> bool {
    let is_disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    !is_disabled && std::io::stdout().is_terminal()
}

/// Renders the status screen: the verdict, the nodes, and then the waits with their remedies.
pub fn screen(summary: &Summary, coloured: bool) -> Vec<String> {
    let mut lines: Vec<String> = plain_screen(summary)
        .iter()
        .map(|line| term::sanitize(line))
        .collect();
    if coloured && let Some(first) = lines.first_mut() {
        let word = word(summary.verdict);
        // ANSI colour codes: 32 is green, 31 is red and 33 is yellow.
        let colour = match summary.verdict {
            Verdict::Ok => "32",
            Verdict::Attention | Verdict::NoQuorum => "31",
            Verdict::Updating
            | Verdict::Restarting
            | Verdict::Maintenance
            | Verdict::GoingBack
            | Verdict::Starting => "33",
        };
        *first = first.replacen(word, &format!("\x1b[1;{colour}m{word}\x1b[0m"), 1);
    }
    lines
}

fn plain_screen(summary: &Summary) -> Vec<String> {
    let mut lines = wrapped(&headline(summary), WIDTH, "    ");
    lines.extend(rollback_reason(summary));
    lines.push(String::new());
    lines.extend(nodes::lines(&summary.nodes));
    // Show a transient wait only if it has a deadline after which something else happens. The
    // ATTENTION headline does not name the checks that block a plan, so show those too.
    let blocks_plan = |wait: &Wait| summary.verdict == Verdict::Attention && wait.is_gate();
    let is_hidden = |wait: &&Wait| {
        wait.kind == WaitKind::Passing
            && wait.left_ms.is_none()
            && !blocks_plan(wait)
            && !wait.explains_fence()
            && !wait.explains_loss()
    };
    let listed: Vec<&Wait> = summary
        .waits
        .iter()
        .filter(|wait| !is_hidden(wait))
        .collect();
    lines.extend(render_waits(summary, &listed));
    // An informational wait needs no action, so the cluster still counts as idle.
    let is_offer = |wait: &&&Wait| wait.kind == WaitKind::Offer;
    let is_idle = summary.verdict == Verdict::Ok && listed.iter().all(|wait| is_offer(&wait));
    lines.extend(failed_attempt_lines(summary, is_idle));
    if (is_idle || summary.verdict == Verdict::Attention)
        && let Some(update) = &summary.newest_update
    {
        lines.extend(last_update_lines(update, &summary.waits, is_idle));
    }
    lines
}

/// Reports a roll that failed before it changed any node. Without this, the "Last update" line
/// about the previous update would be mistaken for that roll.
fn failed_attempt_lines(summary: &Summary, is_idle: bool) -> Vec<String> {
    let Some(attempt) = summary.not_begun.as_ref().filter(|_| is_idle) else {
        return Vec::new();
    };
    let (to, ago, why) = (
        &attempt.to,
        format_duration(attempt.ended_ms_ago),
        &attempt.why,
    );
    let text = format!("The roll of {to} failed {ago} ago, before any node was changed: {why}");
    let mut lines = vec![String::new()];
    lines.extend(wrapped(&text, WIDTH, "    "));
    lines
}

/// Renders waits, grouping those beyond `MAX_SIMILAR_WAITS` by code.
///
/// With the ATTENTION verdict, the headline already describes the first wait, so only its outlook
/// and its remedies are printed.
fn render_waits(summary: &Summary, waits: &[&Wait]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut subjects_by_code: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (index, wait) in waits.iter().enumerate() {
        let subjects = subjects_by_code.entry(&wait.code).or_default();
        subjects.extend(wait.subject.as_deref());
        if subjects.len() > MAX_SIMILAR_WAITS {
            continue;
        }
        lines.push(String::new());
        if index == 0 && summary.verdict == Verdict::Attention {
            lines.extend(
                outlook(wait)
                    .iter()
                    .flat_map(|it| wrapped(it, WIDTH, "    ")),
            );
            lines.extend(render_remedies(&wait.help))
        } else {
            lines.extend(sentence(wait))
        }
    }
    // Name the subjects of the waits that were not printed, in one line per code.
    for subjects in subjects_by_code
        .values()
        .filter(|subjects| subjects.len() > MAX_SIMILAR_WAITS)
    {
        let (printed, others) = subjects.split_at(MAX_SIMILAR_WAITS);
        let example = printed.first().unwrap_or(&"");
        lines.push(String::new());
        lines.extend(wrapped(
            &format!("Same as {example}: {}.", format_names(others)),
            WIDTH,
            "    ",
        ));
    }
    lines
}

/// Formats the verdict and the headline, with a progress bar if exactly one plan is running.
fn headline(summary: &Summary) -> String {
    let mut line = format!("{}  {}", word(summary.verdict), summary.headline);
    let is_running = matches!(
        summary.verdict,
        Verdict::Updating | Verdict::Restarting | Verdict::GoingBack
    );
    let is_running = is_running && summary.beside.is_empty();
    if let Some(progress) = summary
        .progress
        .filter(|plan_progress| is_running && plan_progress.total > 0)
    {
        let filled = progress.done * PROGRESS_BAR_WIDTH / progress.total.max(1);
        let (done, total) = (progress.done, progress.total);
        let bar = format!(
            "{}>{}",
            "=".repeat(filled),
            ".".repeat(PROGRESS_BAR_WIDTH - filled)
        );
        line.push_str(&format!("  [{bar}]  {done} of {total}"));
        // Omit the estimate while a node may be rolled back, because it does not include that time.
        // A wait's `next` describes what happens if it is not resolved.
        let may_roll_back = |wait: &Wait| wait.code == "host_working" && wait.next.is_some();
        let left_ms = progress.left_ms.filter(|left_ms| *left_ms >= 1_000);
        if let Some(left_ms) = left_ms.filter(|_| !summary.waits.iter().any(may_roll_back)) {
            line.push_str(&format!(", about {} left", format_duration(left_ms)));
        }
    }
    line
}

const fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Ok => "OK",
        Verdict::Updating => "UPDATING",
        Verdict::Restarting => "RESTARTING",
        Verdict::Maintenance => "MAINTENANCE",
        Verdict::GoingBack => "GOING BACK",
        Verdict::Attention => "ATTENTION",
        Verdict::Starting => "STARTING",
        Verdict::NoQuorum => "NO QUORUM",
    }
}

/// Describes the outcome of the newest update and its quarantine. If the cluster is idle, adds the
/// command to roll it back.
fn last_update_lines(update: &NewestUpdate, waits: &[Wait], is_idle: bool) -> Vec<String> {
    let Some(ended_ms_ago) = update.ended_ms_ago else {
        return Vec::new();
    };
    let NewestUpdate { from, to, by, .. } = update;
    let ago = format!("{} ago", format_duration(ended_ms_ago));
    // `back` lists the nodes that a rollback would still change.
    let outcome = match (&update.status, update.taken_back_by) {
        _ if update.past_no_return => format!("{from} → {to}, {ago}, by {by} (irreversible)"),
        (PlanStatus::RolledBack, _) => {
            let why = update.detail.as_deref().map(|why| format!(": {why}"));
            let end = if update.stopped_early {
                "stopped at its first node"
            } else {
                "was rolled back"
            };
            format!("{to} {end} {ago}{}", why.unwrap_or_default())
        }
        (_, Some(plan)) if update.back.is_empty() => {
            format!("{to} was rolled back by {plan}, {ago}")
        }
        (_, Some(plan)) => describe_partial_rollback(update, plan, &ago),
        (PlanStatus::Cancelled, _) if update.back.is_empty() => {
            format!("{to} was cancelled {ago}, and no node runs it")
        }
        (PlanStatus::Failed, _) if update.back.is_empty() => {
            format!("{to} failed {ago}, and no node runs it now")
        }
        (PlanStatus::Failed, _) => {
            let why = update.detail.as_deref().unwrap_or("no reason was recorded");
            format!("{from} → {to}, failed {ago}: {why}")
        }
        _ => format!("{from} → {to}, {ago}, by {by}"),
    };
    let mut lines = vec![String::new()];
    lines.extend(wrapped(&format!("Last update: {outcome}"), WIDTH, "    "));
    lines.extend(quarantine_notice(update, waits));
    let has_failed = waits.iter().any(|wait| wait.code == ROLLBACK_FAILED);
    if is_idle && !has_failed && !update.back.is_empty() {
        // Include the plan's ID, because a later plan may have failed before it changed any node.
        lines.push(format!(
            "To roll back {to}:  aegis-updates rollback {}",
            update.plan
        ));
    }
    lines
}

/// Describes a rollback after which nodes remain on the release. It has failed only on its own nodes.
fn describe_partial_rollback(update: &NewestUpdate, plan: PlanId, ago: &str) -> String {
    let to = &update.to;
    let is_outside = |name: &&NodeName| update.outside_rollback.contains(name);
    let outside = Vec::from_iter(update.outside_rollback.iter().map(NodeName::as_str));
    let unfinished = update.back.iter().filter(|name| !is_outside(name));
    let unfinished = Vec::from_iter(unfinished.map(NodeName::as_str));
    if unfinished.is_empty() {
        return format!(
            "{to} was partly rolled back by {plan}, {ago}. That rollback did not include {}",
            format_names(&outside)
        );
    }
    format!(
        "the rollback {plan} of {to} did not finish on {}, {ago}; see `aegis-updates plan show {plan}`",
        format_names(&unfinished)
    )
}

/// Reports the quarantine of the update's release, unless a wait already offers to lift it.
pub(crate) fn quarantine_notice(update: &NewestUpdate, waits: &[Wait]) -> Vec<String> {
    let command = unquarantine_command(update);
    let mut remedies = waits.iter().flat_map(|wait| &wait.help);
    if !update.in_quarantine || remedies.any(|help| help.command == command) {
        return Vec::new();
    }
    let to = &update.to;
    vec![
        format!("That build of {to} is quarantined. To allow it to be rolled again, run:"),
        format!("    {command}"),
    ]
}

fn unquarantine_command(update: &NewestUpdate) -> String {
    let digest = update.quarantine_sha256.map(|digest| digest.to_string());
    let build = digest.as_ref().unwrap_or(&update.to);
    Help::unquarantine_command(build)
}

/// Renders the output of `explain` for the whole cluster.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn reasons(summary: &Summary) -> Vec<String> {
    let mut lines = wrapped(&headline(summary), WIDTH, "    ");
    let is_idle = summary.waits.is_empty() && summary.verdict == Verdict::Ok;
    if is_idle {
        lines.push("No update is in progress and no action is needed.".to_owned());
    }
    lines.extend(rollback_reason(summary));
    let waits: Vec<&Wait> = summary.waits.iter().collect();
    lines.extend(render_waits(summary, &waits));
    lines.extend(failed_attempt_lines(
        summary,
        summary.verdict == Verdict::Ok,
    ));
    // The newest update may be the cause of a problem.
    if (is_idle || summary.verdict == Verdict::Attention)
        && let Some(update) = &summary.newest_update
    {
        lines.extend(last_update_lines(update, &summary.waits, is_idle));
    }
    lines
}

/// Returns the reason for the running rollback, if it is automatic or the operator gave one.
fn rollback_reason(summary: &Summary) -> Vec<String> {
    let running_plan = summary.progress.map(|progress| progress.plan);
    let update = summary.newest_update.as_ref();
    let is_being_rolled_back = |update: &&NewestUpdate| {
        running_plan.is_some() && [Some(update.plan), update.taken_back_by].contains(&running_plan)
    };
    let update = update.filter(is_being_rolled_back);
    let why = update.and_then(|update| update.detail.as_ref());
    match why.filter(|_| summary.verdict == Verdict::GoingBack) {
        Some(why) => wrapped(&format!("Reason: {why}."), WIDTH, "    "),
        None => Vec::new(),
    }
}

/// Renders the output of `explain` for one plan.
pub(crate) fn explain_plan(response: &Explanation) -> Vec<String> {
    let status = output::cell(&response.status);
    let mut waits = response.waits.iter();
    let is_listed = waits.any(|it| states_plan_detail(it, response.plan));
    let why = response.detail.as_ref().filter(|_| !is_listed);
    let why = why.map(|why| format!(": {why}"));
    let heading = format!("{} is {status}{}", response.plan, why.unwrap_or_default());
    let mut lines = wrapped(&heading, WIDTH, "    ");
    for wait in &response.waits {
        lines.push(String::new());
        lines.extend(sentence(wait));
    }
    lines
}

/// Renders one wait: the condition, how long it has lasted, what happens next and when, and the
/// commands that resolve it.
pub(crate) fn sentence(wait: &Wait) -> Vec<String> {
    // Do not capitalize a node's name.
    let starts_with_name = wait
        .subject
        .as_ref()
        .is_some_and(|name| wait.detail.starts_with(name));
    let mut text = if starts_with_name {
        wait.detail.clone()
    } else {
        capitalize(&wait.detail)
    };
    if let Some(for_ms) = wait.for_ms.filter(|for_ms| *for_ms >= 1_000) {
        text.push_str(&format!(" (for {})", format_duration(for_ms)));
    }
    text.push('.');
    if let Some(outlook) = outlook(wait) {
        text.push_str(&format!(" {outlook}"));
    }
    let mut lines = wrapped(&text, WIDTH, "    ");
    lines.extend(render_remedies(&wait.help));
    lines
}

/// Describes what happens next without an operator, and when.
pub(crate) fn outlook(wait: &Wait) -> Option<String> {
    let next = wait.next.as_ref()?;
    let when = wait
        .left_ms
        .map(|left_ms| format!("In {} ", format_duration(left_ms)));
    Some(capitalize(&format!("{}{next}.", when.unwrap_or_default())))
}

fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(char::to_uppercase);
    first.into_iter().flatten().chain(letters).collect()
}

/// Renders remedies as a label and a command. If any pair is too wide, each command gets its own
/// line. Commands are never wrapped.
fn render_remedies(help: &[Help]) -> Vec<String> {
    let width = help.iter().map(|help| help.when.chars().count()).max();
    let width = width.unwrap_or(0) + 1;
    // A line has an indent of 4, the label, a gap of 2 and the command.
    let fits = help
        .iter()
        .all(|help| 4 + width + 2 + help.command.len() <= WIDTH);
    let line = |help: &Help| {
        let label = format!("{}:", help.when);
        if fits {
            vec![format!("    {label:width$}  {}", help.command)]
        } else {
            vec![format!("    {label}"), format!("        {}", help.command)]
        }
    };
    help.iter().flat_map(line).collect()
}
