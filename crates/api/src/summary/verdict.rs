//! Chooses the summary's verdict, and the headline that explains it.

use std::collections::BTreeSet;

use aegis_updates_cluster::advice::wait_reasons::{Wait, WaitKind};
use aegis_updates_cluster::advice::{handover, wait_reasons};
use aegis_updates_cluster::journal::messages::detail_suffix;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::STUCK_AFTER;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Kind;

use super::{NodeState, ProgressSummary, SummaryInputs, Verdict};
use crate::member::HostView;
use crate::split;

/// Chooses the overall verdict. A lost quorum takes precedence, then a wait that needs an operator,
/// then the active plan.
pub(super) fn verdict(state: &State, inputs: &SummaryInputs) -> Verdict {
    // For `STUCK_AFTER`, an unreachable host does not need attention while a running plan waits
    // for it, because it may only be restarting. This does not apply to a drain, which waits for no
    // host.
    let waits_for_hosts =
        |plan: &&Plan| plan.status == Status::InProgress && plan.kind != Kind::Drain;
    let running_plan = state.active_plan().filter(waits_for_hosts);
    let is_awaited = |wait: &Wait| {
        let mut hosts = running_plan.iter().flat_map(|plan| plan.nodes.keys());
        wait.code == "daemon_silent"
            && wait.for_ms.is_none_or(|for_ms| for_ms <= STUCK_AFTER.0)
            && hosts.any(|host| wait.subject.as_deref() == Some(host.as_str()))
    };
    let needs_operator = |wait: &Wait| wait.kind == WaitKind::NeedsPerson && !is_awaited(wait);
    let all_reachable = inputs.hosts.values().all(|host| host.reachable);
    // Health samples arrive before the report that commits a node's version, which plans need.
    let all_reported = state.nodes.values().all(|node| {
        let sample = inputs
            .hosts
            .get(&node.name)
            .and_then(|host| host.sample.as_ref());
        node.database.version.is_some() || sample.is_none_or(|sample| sample.version.is_none())
    });
    match state.active_plan() {
        _ if !inputs.has_leader => Verdict::NoQuorum,
        _ if inputs.waits.iter().any(needs_operator) => Verdict::Attention,
        Some(plan) if plan.status == Status::RollingBack => Verdict::GoingBack,
        Some(plan) => match plan.kind {
            Kind::Update => Verdict::Updating,
            Kind::Restart => Verdict::Restarting,
            Kind::Drain => Verdict::Maintenance,
            Kind::Rollback => Verdict::GoingBack,
        },
        None if state.nodes.is_empty() || settling_node(inputs).is_some() => Verdict::Starting,
        None if all_reachable && all_reported && !state.is_membership_settling() => Verdict::Ok,
        None => Verdict::Starting,
    }
}

/// Returns the wait of a healthy node that is not in rotation yet, does not lead again yet, or whose
/// loss is not recorded yet.
fn settling_node(inputs: &SummaryInputs) -> Option<&Wait> {
    inputs.waits.iter().find(|wait| {
        [
            wait_reasons::OUT_OF_ROTATION,
            wait_reasons::DATA_LOSS_PENDING,
            handover::HAND_BACK_CODE,
        ]
        .contains(&wait.code.as_str())
    })
}

/// Returns each voter's name, and whether its daemon responds. Learners cannot restore a quorum.
pub(super) fn voters<'a>(
    state: &'a State,
    inputs: &'a SummaryInputs,
) -> impl Iterator<Item = (&'a str, bool)> {
    let nodes = state.nodes.values();
    let voters = nodes.filter(move |node| state.head.membership.voters.contains(&node.member));
    voters.map(move |node| {
        let host = inputs.hosts.get(&node.name);
        (node.name.as_str(), host.is_some_and(HostView::responds))
    })
}

/// Builds the one-line explanation of the verdict.
pub(super) fn headline(
    verdict: Verdict,
    state: &State,
    inputs: &SummaryInputs,
    nodes: &[NodeState],
) -> String {
    let count = nodes.len();
    let reachable = inputs.hosts.values().filter(|host| host.reachable).count();
    match verdict {
        Verdict::NoQuorum if split::explains_missing_quorum(state, &inputs.hosts) => {
            let cause = attention_headline(inputs, count);
            format!("{cause}; this does not stop any database")
        }
        Verdict::NoQuorum => {
            let count = state.head.membership.voters.len();
            let reachable = voters(state, inputs)
                .filter(|(_, is_reachable)| *is_reachable)
                .count();
            format!("{reachable} of {count} voters are reachable; this does not stop any database")
        }
        Verdict::Starting if count == 0 => {
            "this member has no cluster state yet. The leader adds it once no node is being updated; \
             check the status on another member".to_owned()
        }
        Verdict::Starting if reachable == count => {
            let why = match settling_node(inputs) {
                Some(wait) => wait.detail.as_str(),
                None if state.is_membership_settling() => "the cluster's membership is changing",
                None => "a node's version is not recorded yet",
            };
            format!("{why}; check again in a few seconds")
        }
        Verdict::Starting => {
            format!("{reachable} of {count} daemons have reported; check again in a few seconds")
        }
        Verdict::Attention => attention_headline(inputs, nodes.len()),
        Verdict::Maintenance => {
            let plan = state.active_plan();
            plan.map_or_else(String::new, |plan| {
                let names: Vec<&str> = plan.nodes.keys().map(NodeName::as_str).collect();
                format!("{}{}", names.join(", "), detail_suffix(&plan.detail))
            })
        }
        Verdict::Updating | Verdict::Restarting | Verdict::GoingBack => {
            let describe = |plan: &Plan| {
                if plan.cancelling {
                    format!("{} is being cancelled", describe_direction(plan, nodes))
                } else {
                    describe_direction(plan, nodes)
                }
            };
            let active: Vec<&Plan> = state.active_plans().collect();
            match active[..] {
                [plan] => describe(plan),
                _ => {
                    let descriptions = active.iter().map(|plan| {
                        let ProgressSummary { done, total, .. } =
                            ProgressSummary::from_plan(plan, state, &inputs.hosts);
                        format!("{}: {}, {done} of {total}", plan.id, describe(plan))
                    });
                    descriptions.collect::<Vec<_>>().join("; ")
                }
            }
        }
        Verdict::Ok => {
            let versions: BTreeSet<_> = nodes.iter().filter_map(|n| n.version.as_deref()).collect();
            let versions: Vec<_> = versions.into_iter().collect();
            match count {
                1 => format!("1 node on {}", versions.join(", ")),
                _ => format!("{count} nodes on {}", versions.join(", ")),
            }
        }
    }
}

/// Describes the most urgent wait. If that is one of several unhealthy databases, their number comes first.
fn attention_headline(inputs: &SummaryInputs, node_count: usize) -> String {
    let Some(wait) = inputs.waits.first() else {
        return String::new();
    };
    let first = format_wait_with_age(wait);
    let reachable = inputs.hosts.values().filter(|host| host.reachable);
    let unhealthy = reachable
        .filter_map(|host| host.sample.as_ref())
        .filter(|sample| !sample.healthy && !sample.is_health_unknown)
        .count();
    if unhealthy < 2 || wait.code != "database_down" {
        first
    } else if unhealthy == node_count {
        format!("all {node_count} databases are unhealthy; {first}")
    } else {
        format!("{unhealthy} of {node_count} databases are unhealthy; {first}")
    }
}

/// Formats a wait, followed by its duration if that is at least a second.
fn format_wait_with_age(wait: &Wait) -> String {
    let age = wait.for_ms.filter(|for_ms| *for_ms >= 1_000);
    let age = age.map(|for_ms| format!(" (for {})", format_duration(for_ms)));
    format!("{}{}", wait.detail, age.unwrap_or_default())
}

/// Describes the plan's current direction as `from → to`, or lists the nodes of a restart. Until
/// the nodes have recorded rollback targets, `from` is the versions that they run.
fn describe_direction(plan: &Plan, nodes: &[NodeState]) -> String {
    let to = wait_reasons::target_versions(plan);
    if plan.kind == Kind::Restart {
        let names: Vec<&str> = plan.nodes.keys().map(NodeName::as_str).collect();
        return match names.len() {
            ..=5 => format!("{}, on {to}", names.join(", ")),
            count => format!("{count} nodes, on {to}"),
        };
    }
    // The versions that nodes run now, other than the target.
    let running_versions = nodes.iter().filter_map(|node| node.version.as_deref());
    let running_versions: BTreeSet<&str> =
        running_versions.filter(|version| **version != to).collect();
    let mut rollback_targets = plan
        .nodes
        .values()
        .filter_map(|node| node.rollback_target.as_ref());
    let from = match rollback_targets.next() {
        Some(_) => wait_reasons::previous_versions(plan),
        None => running_versions
            .into_iter()
            .collect::<Vec<_>>()
            .join(" and "),
    };
    if plan.status == Status::RollingBack {
        format!("{to} → {from}")
    } else {
        format!("{from} → {to}")
    }
}
