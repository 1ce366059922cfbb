//! Helpers that build the operator-facing messages of journal facts in `journal::fact`.
//!
//! A roll is a rolling update, and a scope is a named group of nodes. Statuses and results arrive
//! as strings, because facts store their names.

use std::collections::BTreeSet;

use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::{NodeName, ScopeName};
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::ca_rotation::Phase;
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::window::Window;
use aegis_updates_model::scopes::RollbackPreference;

/// Describes the phase of a CA rotation. `None` means that it is complete.
pub(crate) const fn describe_ca_phase(phase: Option<Phase>) -> &'static str {
    match phase {
        Some(Phase::Trust) => "CA rotation started",
        Some(Phase::Present) => "members are switching to certificates from the new CA",
        Some(Phase::DropOld) => "members are removing the old CA",
        None => "CA rotation completed; the old CA is no longer trusted",
    }
}

/// Returns the verb phrase for a change of a plan's status.
pub fn status_verb<'a>(from: &str, to: &'a str) -> &'a str {
    match (from, to) {
        ("Pending", "InProgress") => "started",
        (_, "InProgress") => "resumed",
        (_, "RollingBack") => "is rolling back",
        (_, "Paused") => "paused",
        (_, "Completed") => "completed",
        (_, "RolledBack") => "was rolled back",
        (_, "Failed") => "failed",
        (_, "Cancelled") => "was cancelled",
        _ => to,
    }
}

/// Formats an optional detail as a suffix that starts with a colon.
pub fn detail_suffix(detail: &Option<String>) -> String {
    let detail = detail.as_ref().map(|detail| format!(": {detail}"));
    detail.unwrap_or_default()
}

pub(crate) fn describe_scope(
    scope: &ScopeName,
    nodes: &BTreeSet<NodeName>,
    approvers: &BTreeSet<String>,
    rollback: Option<RollbackPreference>,
) -> String {
    let nodes: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
    let approvers: Vec<&str> = approvers.iter().map(String::as_str).collect();
    let approvers_suffix = if approvers.is_empty() {
        String::new()
    } else {
        format!("; approvers: {}", approvers.join(" and "))
    };
    let rollback_text = rollback.map_or_else(String::new, |rollback| {
        format!("; {}", rollback.description())
    });
    format!(
        "scope {scope}: {}{approvers_suffix}{rollback_text}",
        nodes.join(", ")
    )
}

/// Describes when releases are rolled automatically, and for which cohorts.
pub fn describe_schedule(window: Option<&Window>, cohorts: &BTreeSet<String>) -> String {
    let Some(window) = window else {
        return "releases are rolled only when an operator starts a roll".to_owned();
    };
    let cohorts: Vec<&str> = cohorts.iter().map(String::as_str).collect();
    let cohorts_suffix = if cohorts.is_empty() {
        String::new()
    } else {
        format!("; including releases for {}", cohorts.join(" and "))
    };
    format!(
        "the window for automatic rolls is {}{cohorts_suffix}",
        window.describe()
    )
}

/// Describes the gap before a term, if it is longer than an ordinary leader change.
pub(crate) fn gap_suffix(idle_ms: Option<u64>) -> String {
    let outage_ms = idle_ms.filter(|idle_ms| *idle_ms > ISOLATED_AFTER.0);
    let describe = |ms| format!(", after no entry was committed for {}", format_duration(ms));
    outage_ms.map(describe).unwrap_or_default()
}

pub(crate) fn describe_drain_end(node: &NodeName, after_ms: u64) -> String {
    match after_ms {
        0 => format!("the drain of {node} ends now"),
        _ => format!("the drain of {node} ends in {}", format_duration(after_ms)),
    }
}

pub(crate) fn describe_loss(node: &NodeName, loss: &LostData) -> String {
    match loss.is_certain() {
        true => format!("DATA LOST on {node}: {loss}"),
        false => format!("POSSIBLE DATA LOSS on {node}: {loss}"),
    }
}

/// Describes the purpose of a new plan.
pub(crate) fn describe_plan_purpose(kind: Kind, version: Option<&str>) -> String {
    match kind {
        Kind::Update => format!("to roll {}", version.unwrap_or("a release")),
        Kind::Restart => "to restart the databases".to_owned(),
        Kind::Drain => "to drain nodes for maintenance".to_owned(),
        Kind::Rollback => "to roll back".to_owned(),
    }
}

/// Describes the step that a node entered. Returns `None` for steps that take only a moment.
pub(crate) fn describe_step(node: &NodeName, step: Step) -> Option<String> {
    match step {
        Step::Flushing | Step::BackingUp | Step::Swapping => None,
        _ => Some(format!("{node} is {}", step.description())),
    }
}

/// Describes a host's result. Failures return `None`, because the node's status change reports
/// them.
pub(crate) fn describe_result(
    node: &NodeName,
    result: &str,
    detail: &Option<String>,
    database: &Database,
) -> Option<String> {
    match (result, &database.version) {
        ("failed", _) => None,
        ("staged", _) => Some(format!("{node} is staged and ready")),
        ("returned", _) => Some(format!("{node} was reverted{}", detail_suffix(detail))),
        (_, Some(version)) if database.healthy => Some(format!("{node} is running {version}")),
        _ => None,
    }
}

/// Describes a node's new status in its plan. Returns `None` if a host's result already reports the
/// change.
pub(crate) fn describe_node_status(
    node: &NodeName,
    to: &str,
    detail: &Option<String>,
) -> Option<String> {
    let verb = match to {
        "Failed" => "failed",
        "NeedsOperator" => "needs an operator",
        "Skipped" => "was skipped",
        "Pending" => "will be retried",
        _ => return None,
    };
    Some(format!("{node} {verb}{}", detail_suffix(detail)))
}

pub(crate) fn describe_invalidation(keys: &[String], epoch: u64) -> String {
    match keys {
        [] => format!("all cache entries older than cache epoch {epoch} were invalidated"),
        [key] => format!("cache key {key} was invalidated at cache epoch {epoch}"),
        keys => format!(
            "{} cache keys were invalidated at cache epoch {epoch}",
            keys.len()
        ),
    }
}

/// Joins up to three names with "and", and abbreviates a longer list.
pub(crate) fn names(nodes: &[NodeName]) -> String {
    let names: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
    match names.len() {
        ..=3 => names.join(" and "),
        _ => format_names(&names),
    }
}
