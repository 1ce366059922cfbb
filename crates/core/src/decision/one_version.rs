//! The commands that lead a cluster to one version: back, by taking an update back, or on, by rolling a release again
//! that some node runs already. Those that are sure to get there come first.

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

/// What is offered at most: more is no help at night.
const OFFERED_MAX: usize = 2;

/// How sure a way is to end on one version; the first is offered first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sure {
    /// Nothing but skipped nodes is missing.
    Proven,
    BackToOne,
    On,
    Back,
    /// It failed on some node before.
    OnAgain,
}

/// `runs`: what each node runs, or would be started. `ill`: only what changes this node helps.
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
        // An older release than the one before is a way only where it ends on one version.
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
    // Newest first among those that are equally sure; of two ways to one version the surer.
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
        // Of an older release that says nothing: a newer one was wanted since.
        Some(plan) if only_skipped_are_missing(plan) && plan.id == newest_id => Sure::Proven,
        _ if updates.iter().filter(of_it).any(|plan| has_failed(plan)) => Sure::OnAgain,
        _ => Sure::On,
    };
    let is_newer = |node: &Node| {
        let running = node.database.version.as_deref().unwrap_or_default();
        is_older(version, running)
    };
    // A swap that was cut short, or somebody else's file: what runs is then where the node would go back to.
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

/// The releases of earlier plans that some node runs: `roll VERSION` finds them again.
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

/// Its release was at fault, as far as one can tell.
fn has_failed(plan: &Plan) -> bool {
    let turned = plan.turn.as_ref().map(|turn| turn.class);
    let by_hand = turned == Some(Class::ManualRollbackRequested);
    let failed = matches!(plan.status, Status::Failed | Status::RolledBack);
    failed && !by_hand
}
