//! Validates a plan request against the cluster state, both when the plan is created and when it is
//! executed.

use std::collections::BTreeSet;

use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::URL_LENGTH_MAX;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::origins::Origins;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::plans::version;
use aegis_updates_model::plans::window::Window;

use super::refusal::Refusal;
use super::state::State;
use super::{breaking_changes, quarantine};

/// Checks the release, the selected nodes (`None` for all) and the strategy of a plan.
pub fn check_request(
    state: &State,
    release: Option<&Release>,
    nodes: Option<&BTreeSet<NodeName>>,
    strategy: &Strategy,
) -> Result<(), Refusal> {
    if let Some(release) = release {
        check_url(state, &release.url)?;
        quarantine::check(state, release)?;
        // A hard fork stops every database at once, so it must be possible to roll it back.
        if strategy.hard_fork && release.prevents_rollback() {
            return Err(Refusal::WayBackNeeded);
        }
    }
    if nodes.is_some_and(BTreeSet::is_empty) {
        return Err(Refusal::EmptyNodes);
    }
    let all_nodes: BTreeSet<NodeName> = state.nodes.keys().cloned().collect();
    let names = nodes.unwrap_or(&all_nodes);
    // An observe-only node is monitored, but no operator has armed it.
    let is_observe_only =
        |name: &&NodeName| state.nodes.get(name).is_some_and(|node| node.observe_only);
    let observe_only_nodes: Vec<NodeName> = names.iter().filter(is_observe_only).cloned().collect();
    if !observe_only_nodes.is_empty() {
        return Err(Refusal::NotArmed {
            nodes: observe_only_nodes,
        });
    }
    if let Some(release) = release {
        check_upgrade_path(state, release, names)?;
    }
    // Reject a downgrade, and drift, unless the strategy allows it.
    for name in names {
        let node = state.node(name)?;
        let running = node.database.version.as_deref();
        if let (Some(release), Some(running)) = (release, running)
            && version::is_older(&release.version, running)
            && !strategy.allow_downgrade
        {
            return Err(Refusal::Downgrade {
                node: name.clone(),
                running: running.to_owned(),
                asked: release.version.to_string(),
            });
        }
        if let (Some(running_digest), Some(installed)) =
            (node.database.digest, node.database.installed)
            && running_digest != installed
            && !strategy.allow_drift
            && !is_being_updated(state, node)
        {
            let detail = format!(
                "{} is running, but {} is installed",
                running_digest.short(),
                installed.short()
            );
            return Err(Refusal::Drift {
                node: name.clone(),
                detail,
            });
        }
    }
    if let (Some(release), Some(repository)) = (release, state.repositories.get(&())) {
        breaking_changes::check(state, repository, release, nodes, strategy)?;
    }
    check_window(strategy)?;
    check_budget(state, strategy)
}

/// Whether an active plan holds the node's slot.
///
/// A plan swaps a node's binary before it stops the database, so the two differ without any drift.
/// Another plan cannot start on that node yet, and is checked again when it does.
fn is_being_updated(state: &State, node: &Node) -> bool {
    let holds_slot = |plan: &Plan| node.slot.as_ref().is_some_and(|slot| slot.plan == plan.id);
    state.active_plans().any(holds_slot)
}

/// Rejects a window that is too short to update one node, because the plan would wait forever.
pub(crate) fn check_window(strategy: &Strategy) -> Result<(), Refusal> {
    let node_duration_ms = strategy.estimate_duration(1, &strategy.deadlines).0;
    let is_too_short = |window: &&Window| window.length_ms() < node_duration_ms;
    match strategy.window.as_ref().filter(is_too_short) {
        Some(window) => Err(Refusal::WindowTooShort {
            window: window.to_string(),
            takes: format_duration(node_duration_ms),
        }),
        None => Ok(()),
    }
}

/// Rejects a release if a node runs a version older than its `upgrades_from`.
pub(crate) fn check_upgrade_path(
    state: &State,
    release: &Release,
    names: &BTreeSet<NodeName>,
) -> Result<(), Refusal> {
    let Some(from) = &release.upgrades_from else {
        return Ok(());
    };
    for name in names {
        let running = state.node(name)?.database.version.as_deref();
        if let Some(running) = running.filter(|running| version::is_newer(from, running)) {
            return Err(Refusal::TooFar {
                node: name.clone(),
                running: running.to_owned(),
                asked: release.version.to_string(),
                from: from.to_string(),
            });
        }
    }
    Ok(())
}

/// Rejects a URL that is too long or is not on the cluster's allowlist.
pub fn check_url(state: &State, url: &str) -> Result<(), Refusal> {
    let allowed = state
        .head
        .cluster
        .as_ref()
        .map(|cluster| cluster.settings.url_allow.clone())
        .unwrap_or_default();
    let why = if url.len() > URL_LENGTH_MAX {
        "it is too long".to_owned()
    } else {
        match Origins::parse(&allowed).and_then(|origins| origins.check(url)) {
            Ok(_) => return Ok(()),
            Err(not_allowed) => not_allowed.reason,
        }
    };
    Err(Refusal::UrlNotAllowed {
        // The URL may be overlong, so the error quotes only its start.
        url: redact_url(url).chars().take(200).collect(),
        why,
        allowed,
    })
}

/// Checks `max_unavailable` and `min_available` against the size of the cluster.
///
/// Rejects a budget that could never update a node, that could cost the voters their majority, or
/// that stops every database without `allow_downtime`.
pub(crate) fn check_budget(state: &State, strategy: &Strategy) -> Result<(), Refusal> {
    let (nodes, down) = (state.nodes.len(), strategy.max_unavailable as usize);
    if down == 0 {
        return Err(Refusal::QuorumUnsafe {
            detail: "max_unavailable is 0, so no node can be updated".to_owned(),
        });
    }
    let min_available = strategy.min_available_of(nodes);
    if nodes.saturating_sub(1) < min_available {
        return Err(Refusal::QuorumUnsafe {
            detail: format!(
                "min_available is {min_available} of {nodes} nodes, so no node can be stopped"
            ),
        });
    }
    if nodes > 1 && down >= nodes && min_available == 0 && !strategy.allow_downtime {
        return Err(Refusal::QuorumUnsafe {
            detail: format!("all {nodes} databases could be down at once"),
        });
    }
    if (nodes < 2 || min_available == 0) && !strategy.allow_downtime {
        return Err(Refusal::NoSecondNode);
    }
    let voters = state.head.membership.voters.len();
    // Subtract from all nodes, not from the voters. In a large cluster most nodes do not vote, and
    // the leader checks the voters again before it updates each node.
    let loses_majority = voters >= 3 && nodes.saturating_sub(down) < majority(voters);
    // A hard fork stops every database by design, and the daemons keep running.
    // In a repair, the leader still checks the voters before it stops a node that serves.
    let is_repair = strategy.is_repair(nodes);
    if loses_majority && !strategy.hard_fork && !is_repair {
        let detail = format!("with {down} hosts down, the {voters} voters would have no majority");
        return Err(Refusal::QuorumUnsafe { detail });
    }
    Ok(())
}
