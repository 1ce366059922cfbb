//! Suggests commands that bring a cluster with mixed versions back to one version.
//!
//! A remedy either rolls back an earlier update or rolls out a release that some node already runs.
//! The remedies most likely to succeed come first.

use std::collections::{BTreeMap, BTreeSet};

use super::waiting::Help;
use crate::base::digest::Digest;
use crate::base::failure::Class;
use crate::base::ids::{NodeName, PlanId};
use crate::fleet::node::Node;
use crate::plans::plan::{Plan, Status};
use crate::plans::progress;
use crate::plans::spec::{Binary, Release};
use crate::plans::version::is_older;
use crate::releases::quarantine::Quarantine;
use crate::state_machine::commands::plan::roll_back_plan::targets;
use crate::state_machine::no_return;
use crate::state_machine::state::State;

/// The most remedies to suggest. A longer list does not help during an incident.
const OFFERED_MAX: usize = 2;

/// The kind of a remedy, ordered from most to least likely to end on one version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sure {
    /// Roll the newest plan's release again. It succeeded on every node that was not skipped.
    Proven,
    /// A rollback that leaves every node on the same binary.
    BackToOne,
    /// Roll a release that has not failed.
    On,
    /// A rollback that leaves mixed versions.
    Back,
    /// Roll a release that has failed on a node before.
    OnAgain,
}

/// Returns the best remedies. `runs` is the binary that each node runs or would start. If
/// `affected` is set, only remedies that change that node's binary are considered.
pub fn helps(
    state: &State,
    runs: &BTreeMap<&NodeName, Digest>,
    ill: Option<&NodeName>,
) -> Vec<Help> {
    let updates = state.plans.values().rev();
    let updates: Vec<&Plan> = updates
        .filter(|plan| plan.is_update() && plan.status.is_final())
        .collect();
    let mut ways: Vec<(Sure, String, Help)> = Vec::new();
    for plan in &updates {
        let back = targets(state, plan);
        if back.is_empty() || ill.is_some_and(|node| !back.contains_key(node)) {
            continue;
        }
        let way = way_back(plan, &back, runs);
        // Suggest rolling back an older plan only if that ends on one version.
        if way.0 == Sure::BackToOne || ways.is_empty() {
            ways.push(way);
        }
    }
    for release in known(&updates, runs) {
        let quarantine = state.quarantine.get(&release.sha256);
        let is_revoked = quarantine.is_some_and(Quarantine::is_revoked);
        let helps = ill.is_none_or(|node| runs.get(node) != Some(&release.sha256));
        if helps && !is_revoked && no_return::after(state, release).is_none() {
            ways.push(way_on(state, &updates, release));
        }
    }
    // The stable sort keeps equally ranked remedies newest first. Only the best one per version is
    // kept.
    ways.sort_by_key(|(sure, _, _)| *sure);
    let mut led_to = BTreeSet::new();
    let ways = ways
        .into_iter()
        .filter(|(_, version, _)| led_to.insert(version.clone()));
    ways.take(OFFERED_MAX).map(|(_, _, help)| help).collect()
}

fn way_back(
    plan: &Plan,
    back: &BTreeMap<NodeName, Binary>,
    runs: &BTreeMap<&NodeName, Digest>,
) -> (Sure, String, Help) {
    let after = runs.iter().map(|(name, digest)| match back.get(*name) {
        Some(target) => target.digest,
        None => *digest,
    });
    let after: BTreeSet<Digest> = after.collect();
    let versions: BTreeSet<&str> = back
        .values()
        .map(|target| target.version.as_str())
        .collect();
    let versions = versions.into_iter().collect::<Vec<_>>().join(" and ");
    let sure = match after.len() {
        1 => Sure::BackToOne,
        _ => Sure::Back,
    };
    let everywhere = match back.len() {
        1 => String::new(),
        count if count == runs.len() => " on all nodes".to_owned(),
        count => format!(" on {count} nodes"),
    };
    let help = Help {
        when: format!("to roll back to {versions}{everywhere}"),
        command: format!("aegis-updates rollback {}", plan.id),
    };
    (sure, versions, help)
}

fn way_on(state: &State, updates: &[&Plan], release: &Release) -> (Sure, String, Help) {
    let version = &release.version;
    let of_it =
        |plan: &&&Plan| plan.release.as_ref().map(|other| other.sha256) == Some(release.sha256);
    let newest = updates.iter().find(of_it);
    let newest_id = updates.first().map_or(PlanId(0), |plan| plan.id);
    let sure = match newest {
        // Only the newest plan counts. An older release has been superseded since it succeeded.
        Some(plan) if only_skipped_are_missing(plan) && plan.id == newest_id => Sure::Proven,
        _ if updates.iter().filter(of_it).any(|plan| has_failed(plan)) => Sure::OnAgain,
        _ => Sure::On,
    };
    let is_newer = |node: &Node| {
        let running = node.database.version.as_deref().unwrap_or_default();
        is_older(version, running)
    };
    // The installed file differs from the running binary after an interrupted swap or an external
    // change. The running binary is then the rollback target.
    let differs = |node: &Node| {
        let installed = node.database.installed;
        node.database
            .digest
            .is_some_and(|runs| Some(runs) != installed)
    };
    if state.quarantine.contains_key(&release.sha256) {
        let help = Help {
            when: format!("to allow {version} to be rolled again"),
            command: format!("aegis-updates release unquarantine {version} --reason TEXT"),
        };
        return (sure, version.to_string(), help);
    }
    let mut command = format!("aegis-updates roll {version}");
    if state.nodes.values().any(is_newer) {
        command.push_str(" --allow-downgrade");
    }
    if state.nodes.values().any(differs) {
        command.push_str(" --allow-drift");
    }
    let when = match sure {
        Sure::OnAgain => format!("to retry {version} on all nodes"),
        _ => format!("to roll {version} to all nodes"),
    };
    (sure, version.to_string(), Help { when, command })
}

/// Returns the releases of earlier plans that some node runs. `roll VERSION` can find these without
/// a URL.
fn known<'a>(updates: &[&'a Plan], runs: &BTreeMap<&NodeName, Digest>) -> Vec<&'a Release> {
    let mut seen = BTreeSet::new();
    let releases = updates.iter().filter_map(|plan| plan.release.as_ref());
    let runs: BTreeSet<&Digest> = runs.values().collect();
    releases
        .filter(|release| runs.contains(&release.sha256) && seen.insert(release.sha256))
        .collect()
}

fn only_skipped_are_missing(plan: &Plan) -> bool {
    let done = |node: &progress::Progress| {
        matches!(
            node.status,
            progress::Status::Updated | progress::Status::Skipped { .. }
        )
    };
    plan.nodes.values().all(done)
}

/// Returns whether the plan failed or was rolled back without an operator's request, which suggests
/// a faulty release.
fn has_failed(plan: &Plan) -> bool {
    let turned = plan.turn.as_ref().map(|turn| turn.class);
    let by_hand = turned == Some(Class::ManualRollbackRequested);
    let failed = matches!(plan.status, Status::Failed | Status::RolledBack);
    failed && !by_hand
}
