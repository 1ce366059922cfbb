//! Suggests commands that bring a cluster with mixed versions back to one version.
//!
//! A remedy either rolls back an earlier update or rolls out a release that some node already runs.
//! The remedies most likely to succeed come first.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::shell::shell_quote;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::origins::upload_url;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::{Binary, Release};
use aegis_updates_model::plans::version::{is_older, is_same, parse_reported};
use aegis_updates_model::releases::quarantine::Quarantine;

use super::remedy::Remedy;
use super::wait_reasons::{Help, rollback_failed};
use crate::state_machine::commands::plan::roll_back_plan::{
    failed_rollback_target, newest_update, unfinished_targets,
};
use crate::state_machine::quarantine::distinguishing_digest;
use crate::state_machine::restart::version_of;
use crate::state_machine::state::State;
use crate::state_machine::validation::check_url;
use crate::state_machine::{breaking_changes, no_return};

/// The most remedies to suggest. A longer list does not help during an incident.
const REMEDIES_MAX: usize = 2;

/// The kind of a remedy, ordered from most to least likely to end on one version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RemedyRank {
    /// Roll the newest plan's release again. It succeeded on every node that was not skipped, and no
    /// rollback has followed.
    Proven,
    /// A rollback that leaves every node on the same binary.
    FullRollback,
    /// Roll a release that has not failed.
    RollForward,
    /// A rollback that leaves mixed versions.
    PartialRollback,
    /// Roll a release that has failed on a node before.
    RetryFailed,
    /// Repeat a rollback whose binary has left a node unhealthy.
    FailedRollback,
}

/// Returns the best remedies. `node_binaries` maps each node to the binary that it runs or would
/// start. If `affected` is set, only remedies that change that node's binary are considered.
pub(crate) fn suggest(
    state: &State,
    node_binaries: &BTreeMap<&NodeName, Digest>,
    affected: Option<&NodeName>,
) -> Vec<Help> {
    // Finished updates, newest first.
    let updates = state.plans_newest_first();
    let updates: Vec<&Plan> = updates
        .filter(|plan| plan.is_update() && plan.status.is_final())
        .collect();
    // Each candidate is a rank, the version that it leads to and the suggested command. Rollbacks
    // come first.
    let mut candidates: Vec<(RemedyRank, String, Help)> = Vec::new();
    for plan in &updates {
        let rollback_targets = unfinished_targets(state, plan);
        if rollback_targets.is_empty()
            || affected.is_some_and(|node| !rollback_targets.contains_key(node))
        {
            continue;
        }
        let mut candidate = rollback_remedy(plan, &rollback_targets, node_binaries);
        // A partial rollback is only a first step, so it is suggested for one plan at most. After a
        // newer irreversible plan it would move nodes away from the only version that all can run.
        let is_superseded = updates
            .iter()
            .take_while(|newer| newer.id != plan.id)
            .any(|newer| newer.past_point_of_no_return);
        if candidate.0 == RemedyRank::FullRollback || (candidates.is_empty() && !is_superseded) {
            if has_failed_rollback(state, plan) {
                candidate.0 = RemedyRank::FailedRollback;
            }
            let mut plans = state.plans_newest_first();
            let attempt = plans.find(|other| other.rolls_back == Some(plan.id));
            let attempt = attempt.unwrap_or(*plan);
            // After a later update, the rollback would cover other nodes than the one that failed.
            let newest = newest_update(state).map(|it| it.id);
            let mut later = state
                .plans_newest_first()
                .take_while(|it| it.id != attempt.id);
            let was_continued = later.any(|it| Some(it.id) == newest);
            if !was_continued && rollback_failed(attempt).is_some() {
                candidate.2.when = format!("to retry the failed rollback to {}", candidate.1);
            }
            candidates.push(candidate);
        }
    }
    // Then add the releases that some node runs, unless they are revoked or older than an
    // irreversible one.
    let restored = restored_release(state, &updates, node_binaries);
    let releases = restored
        .iter()
        .chain(running_releases(&updates, node_binaries));
    for release in releases.chain(last_good_release(state, &updates, node_binaries)) {
        let quarantine = state.quarantine.get(&release.sha256);
        let is_revoked = quarantine.is_some_and(Quarantine::is_revoked);
        let changes_affected_node =
            affected.is_none_or(|node| node_binaries.get(node) != Some(&release.sha256));
        // A roll fails at once on a node that runs this binary but reports another version.
        let is_misreported = state.nodes.values().any(|node| {
            let reported = node.database.version.as_deref();
            node.database.digest == Some(release.sha256)
                && reported.is_some_and(|reported| !is_same(reported, &release.version.to_string()))
        });
        if changes_affected_node
            && !is_misreported
            && !is_revoked
            && no_return::newer_irreversible_release(state, release).is_none()
        {
            candidates.push(roll_forward_remedy(state, &updates, release, false));
        }
    }
    // The stable sort keeps equally ranked remedies newest first. Only the best one per version is
    // kept.
    candidates.sort_by_key(|(rank, _, _)| *rank);
    let mut seen_versions = BTreeSet::new();
    let candidates = candidates
        .into_iter()
        .filter(|(_, version, _)| seen_versions.insert(version.clone()));
    candidates
        .take(REMEDIES_MAX)
        .map(|(_, _, help)| help)
        .collect()
}

/// Suggests rolling a binary again over an external change, if a plan has had it as its release.
pub(super) fn roll_with_drift(state: &State, binary: Digest) -> Option<Help> {
    let mut releases = state.plans.values().rev().flat_map(|plan| &plan.release);
    let release = releases.find(|release| release.sha256 == binary)?;
    let (_, _, help) = roll_forward_remedy(state, &[], release, true);
    Some(help)
}

/// Whether a node is unhealthy on the binary that a rollback of `update` has already installed.
fn has_failed_rollback(state: &State, update: &Plan) -> bool {
    let mut unhealthy = state.nodes.values().filter(|node| !node.database.healthy);
    unhealthy.any(|node| {
        let outcome = node.result.as_ref().map(|result| &result.outcome);
        matches!(
            outcome,
            Some(IntentResult::Failed {
                class: Class::HealthGateFailed,
                ..
            })
        ) && failed_rollback_target(state, update, &node.name).is_some()
    })
}

/// Returns the rank, the resulting versions and the command for rolling back `plan`.
fn rollback_remedy(
    plan: &Plan,
    rollback_targets: &BTreeMap<NodeName, Binary>,
    node_binaries: &BTreeMap<&NodeName, Digest>,
) -> (RemedyRank, String, Help) {
    let resulting_binaries =
        node_binaries
            .iter()
            .map(|(name, digest)| match rollback_targets.get(*name) {
                Some(target) => target.digest,
                None => *digest,
            });
    let resulting_binaries: BTreeSet<Digest> = resulting_binaries.collect();
    let versions: BTreeSet<&str> = rollback_targets
        .values()
        .map(|target| target.version.as_str())
        .collect();
    let versions = versions.into_iter().collect::<Vec<_>>().join(" and ");
    let rank = match resulting_binaries.len() {
        1 => RemedyRank::FullRollback,
        _ => RemedyRank::PartialRollback,
    };
    let node_count_suffix = match rollback_targets.len() {
        1 => String::new(),
        count if count == node_binaries.len() => " on all nodes".to_owned(),
        count => format!(" on {count} nodes"),
    };
    let when = format!("to roll back to {versions}{node_count_suffix}");
    let help = Remedy::Rollback(Some(plan.id)).help(when);
    (rank, versions, help)
}

/// Returns the rank, the version and the command for rolling `release` out to all nodes.
fn roll_forward_remedy(
    state: &State,
    updates: &[&Plan],
    release: &Release,
    clears_drift: bool,
) -> (RemedyRank, String, Help) {
    let version = &release.version;
    let has_release =
        |plan: &&&Plan| plan.release.as_ref().map(|other| other.sha256) == Some(release.sha256);
    let last_attempt = updates.iter().find(has_release);
    let newest_id = updates.first().map_or(PlanId(0), |plan| plan.id);
    let is_rejected = |id: PlanId| state.plans.values().any(|it| it.rolls_back == Some(id));
    let rank = match last_attempt {
        // Only the newest plan counts. An older release has been superseded since it succeeded.
        Some(plan)
            if is_updated_except_skipped(plan) && plan.id == newest_id && !is_rejected(plan.id) =>
        {
            RemedyRank::Proven
        }
        _ if updates
            .iter()
            .filter(has_release)
            .any(|plan| has_failed(plan)) =>
        {
            RemedyRank::RetryFailed
        }
        _ => RemedyRank::RollForward,
    };
    let runs_newer_version = |node: &Node| {
        // A database that keeps crashing reports its version again before the command is typed.
        let installed = || version_of(state, node.database.installed?);
        let running = node.database.version.clone().or_else(installed);
        running.is_some_and(|running| is_older(version, &running))
    };
    // The installed file differs from the running binary after an interrupted swap or an external
    // change. The running binary is then the rollback target.
    let has_drifted = |node: &Node| {
        let installed = node.database.installed;
        node.database
            .digest
            .is_some_and(|running_digest| Some(running_digest) != installed)
    };
    // A quarantined release is blocked until an operator allows it again.
    if state.quarantine.contains_key(&release.sha256) {
        let build = distinguishing_digest(state, release)
            .map_or_else(|| version.to_string(), |digest| digest.to_string());
        let help = Help::new(
            format!("to allow {version} to be rolled again"),
            Help::unquarantine_command(&build),
        );
        return (rank, version.to_string(), help);
    }
    let remedy = Remedy::Roll {
        version: version.to_string(),
        allow_downgrade: state.nodes.values().any(runs_newer_version),
        allow_drift: clears_drift || state.nodes.values().any(has_drifted),
    };
    let when = match rank {
        RemedyRank::RetryFailed => format!("to retry {version} on all nodes"),
        _ => format!("to roll {version} to all nodes"),
    };
    let mut help = remedy.help(when);
    help.command += &source_flags(state, release);
    // A new roll does not inherit the earlier plan's `--back-up-data`.
    let requested = Release {
        back_up_data: false,
        ..release.clone()
    };
    add_breaking_flags(state, &requested, &mut help);
    (rank, version.to_string(), help)
}

/// Returns the releases of all plans and uploads.
fn known_releases(state: &State) -> impl Iterator<Item = &Release> {
    let planned = state.plans.values().flat_map(|plan| &plan.release);
    planned.chain(state.uploads.values().map(|it| &it.release))
}

/// Returns the flags with which `roll` finds `release`. The version alone selects its newest upload
/// or plan.
fn source_flags(state: &State, release: &Release) -> String {
    let Release {
        version,
        url,
        sha256,
        ..
    } = release;
    let is_other_build = |it: &Release| it.has_version(version) && it.sha256 != *sha256;
    if !known_releases(state).any(|it| it.sha256 == *sha256) {
        if !state.head.distribution.sharing.enabled || check_url(state, url).is_err() {
            " --url URL".to_owned()
        } else if state.repositories.is_empty() {
            format!(" --url {} --sha256 {sha256}", shell_quote(url))
        } else {
            " --file FILE".to_owned()
        }
    } else if known_releases(state).any(is_other_build) {
        format!(" --sha256 {sha256}")
    } else {
        String::new()
    }
}

/// Returns the release that the rollback of the newest update restored, if a node outside that update
/// still runs the rejected one. No rollback covers such a node, for example one that joined later.
fn restored_release(
    state: &State,
    updates: &[&Plan],
    binaries: &BTreeMap<&NodeName, Digest>,
) -> Option<Release> {
    let newest = newest_update(state)?.id;
    let update = updates.iter().find(|plan| plan.id == newest)?;
    let rejected = update.release.as_ref()?.sha256;
    if !binaries.values().any(|it| *it == rejected) || !unfinished_targets(state, update).is_empty()
    {
        return None;
    }
    let (name, target) = update.nodes.iter().find_map(|(name, node)| {
        let target = node.rollback_target.as_ref()?;
        let is_restored = node.permitted && binaries.get(name) == Some(&target.digest);
        (is_restored && target.digest != rejected).then_some((name, target))
    })?;
    if let Some(known) = known_releases(state).find(|it| it.sha256 == target.digest) {
        return Some(known.clone());
    }
    // A member serves the previous binaries that it keeps as it does an upload.
    let version = parse_reported(&target.version)?;
    Some(Release::plain(version, upload_url(name), target.digest))
}

/// Completes a suggested roll of `release` that crosses a breaking change.
pub(super) fn add_breaking_flags(state: &State, release: &Release, help: &mut Help) {
    let Some(flags) = breaking_changes::missing_flags(state, release) else {
        return;
    };
    help.command += &format!(" {flags}");
    if flags.hard_fork {
        help.when += ", with downtime";
    }
}

/// Returns the releases of earlier plans that some node runs. `roll VERSION` can find these without
/// a URL.
fn running_releases<'a>(
    updates: &[&'a Plan],
    binaries: &BTreeMap<&NodeName, Digest>,
) -> Vec<&'a Release> {
    let mut seen = BTreeSet::new();
    let releases = updates.iter().filter_map(|plan| plan.release.as_ref());
    let binaries: BTreeSet<&Digest> = binaries.values().collect();
    releases
        .filter(|release| binaries.contains(&release.sha256) && seen.insert(release.sha256))
        .collect()
}

/// If every node has failed, returns the newest release that has run here, that no node has now, and
/// that was not found to be at fault.
fn last_good_release<'a>(
    state: &State,
    updates: &[&'a Plan],
    binaries: &BTreeMap<&NodeName, Digest>,
) -> Option<&'a Release> {
    if state.nodes.values().any(|node| node.database.healthy) {
        return None;
    }
    let started = updates
        .iter()
        .filter(|plan| plan.nodes.values().any(|node| node.permitted));
    started
        .filter_map(|plan| plan.release.as_ref())
        .find(|release| {
            !state.quarantine.contains_key(&release.sha256)
                && binaries.values().all(|it| *it != release.sha256)
        })
}

/// Returns whether every node of the plan was either updated or skipped.
fn is_updated_except_skipped(plan: &Plan) -> bool {
    let is_done = |node: &progress::Progress| {
        matches!(
            node.status,
            progress::Status::Updated | progress::Status::Skipped { .. }
        )
    };
    plan.nodes.values().all(is_done)
}

/// Returns whether the plan failed or was rolled back without an operator's request, which suggests
/// a faulty release.
fn has_failed(plan: &Plan) -> bool {
    let rollback_class = plan.rollback.as_ref().map(|cause| cause.class);
    let is_manual = rollback_class == Some(Class::ManualRollbackRequested);
    let failed = matches!(plan.status, Status::Failed | Status::RolledBack);
    failed && !is_manual
}
