//! Rejects a roll that crosses a signed hard fork or change of data format without handling it.
//!
//! The flags are never added automatically, because a hard fork stops every node.

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::spec::Release;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::plans::version::parse_reported;
use aegis_updates_model::releases::breaking_changes::{
    BreakingChange, Kind, MissingFlags, declared,
};
use aegis_updates_model::releases::repository::Repository;

use super::refusal::Refusal;
use super::restart::version_of;
use super::state::State;

/// Checks a roll of `release` on `nodes` (`None` for all), upward or downward.
///
/// An irreversible roll needs no copy of the data, because it never starts the old binary again. That
/// is the only way across for a database that replicates. A hard fork must be able to roll back.
pub fn check(
    state: &State,
    repository: &Repository,
    release: &Release,
    nodes: Option<&BTreeSet<NodeName>>,
    strategy: &Strategy,
) -> Result<(), Refusal> {
    let crossed = crossed(state, repository, release, nodes);
    let needs_rollback = crossed.iter().any(|(it, _)| it.kind == Kind::HardFork);
    let is_handled = |change: &BreakingChange| match change.kind {
        Kind::HardFork => strategy.hard_fork || release.hard_fork,
        _ => release.back_up_data || (release.irreversible && !needs_rollback),
    };
    let unhandled = crossed.into_iter().filter(|(it, _)| !is_handled(it));
    refuse_any(state, release, unhandled)
}

/// Checks an automatic roll of all nodes. It may skip no breaking change, even if the flags of
/// `release` would handle it.
pub(crate) fn check_automatic(
    state: &State,
    repository: &Repository,
    release: &Release,
) -> Result<(), Refusal> {
    check(state, repository, release, None, &Strategy::default())?;
    let crossed = crossed(state, repository, release, None).into_iter();
    let skipped = crossed.filter(|(change, _)| !release.has_version(&change.version));
    refuse_any(state, release, skipped)
}

/// Checks the next node of a running update against the changes that were declared since its start.
///
/// A hard fork is exempt, because a wait would prolong its downtime. So is a node of an unknown
/// version, which the plan may be about to repair.
pub(crate) fn check_next_node(state: &State, plan: &Plan, node: &Node) -> Result<(), Refusal> {
    let (Some(release), Some(repository)) = (&plan.release, state.repositories.get(&())) else {
        return Ok(());
    };
    let version = node_version(state, node).and_then(|it| parse_reported(&it));
    if !plan.is_update() || plan.strategy.hard_fork || version.is_none() {
        return Ok(());
    }
    let nodes = BTreeSet::from([node.name.clone()]);
    check(state, repository, release, Some(&nodes), &plan.strategy)
}

/// Returns the flags to add to a suggested roll of `release` on all nodes, if it needs any.
pub(crate) fn missing_flags(state: &State, release: &Release) -> Option<MissingFlags> {
    let repository = state.repositories.get(&())?;
    match check(state, repository, release, None, &Strategy::default()) {
        Err(Refusal::BreakingChange { flags, .. }) => Some(flags),
        _ => None,
    }
}

/// Returns each change that the roll crosses, with the first node that crosses it.
fn crossed<'a>(
    state: &'a State,
    repository: &Repository,
    release: &Release,
    nodes: Option<&BTreeSet<NodeName>>,
) -> Vec<(BreakingChange, &'a Node)> {
    let changes = declared(&repository.metadata, &repository.product);
    if changes.is_empty() {
        return Vec::new();
    }
    let is_changed = |node: &&Node| {
        nodes.is_none_or(|nodes| nodes.contains(&node.name))
            && node.database.digest != Some(release.sha256)
    };
    let parsed = |node: &Node| parse_reported(&node_version(state, node)?);
    let changed = state.nodes.values().filter(is_changed);
    let changed = Vec::from_iter(changed.map(|node| (node, parsed(node))));
    let with_node = |change: BreakingChange| {
        let (node, _) = changed
            .iter()
            .find(|(_, running)| change.is_between(running.as_ref(), &release.version))?;
        Some((change, *node))
    };
    changes.into_iter().filter_map(with_node).collect()
}

/// Returns the version that a node reports or, while its database is down, that of its binary.
fn node_version(state: &State, node: &Node) -> Option<String> {
    node.database.version.clone().or_else(|| {
        let binary = node.database.digest.or(node.database.installed)?;
        let databases = state.nodes.values().map(|other| &other.database);
        let mut same_binary = databases.filter(|it| it.digest == Some(binary));
        let reported = same_binary.find_map(|it| it.version.clone());
        reported.or_else(|| version_of(state, binary))
    })
}

fn refuse_any<'a>(
    state: &State,
    release: &Release,
    crossed: impl Iterator<Item = (BreakingChange, &'a Node)>,
) -> Result<(), Refusal> {
    let (mut changes, nodes): (Vec<BreakingChange>, Vec<&Node>) = crossed.unzip();
    let Some(node) = nodes.first() else {
        return Ok(());
    };
    // One release of each kind explains the flags.
    let mut kinds = BTreeSet::new();
    changes.retain(|change| kinds.insert(change.kind));
    Err(Refusal::BreakingChange {
        node: node.name.clone(),
        running: node_version(state, node),
        asked: release.version.to_string(),
        flags: MissingFlags::of(&changes),
        changes,
    })
}
