//! Chooses the targets of a restart plan, in which each node keeps the binary that it already runs.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::spec::{Binary, Release};

use super::refusal::Refusal;
use super::state::State;

/// Returns each node's running binary, or its installed binary if the database is down. Fails if a
/// binary or version is unknown.
pub(crate) fn targets(
    state: &State,
    names: &BTreeSet<NodeName>,
) -> Result<BTreeMap<NodeName, Binary>, Refusal> {
    let mut targets = BTreeMap::new();
    let mut blocked = Vec::new();
    for name in names {
        let database = &state.node(name)?.database;
        let digest = database.digest.or(database.installed);
        let version_for = |digest| {
            database
                .version
                .clone()
                .or_else(|| version_of(state, digest))
        };
        let binary = digest.and_then(|digest| {
            let version = version_for(digest)?;
            Some(Binary { version, digest })
        });
        match binary {
            Some(binary) => drop(targets.insert(name.clone(), binary)),
            None => {
                let detail = format!(
                    "the binary or version of the database on {name} is unknown, so its restart cannot be verified"
                );
                blocked.push(BlockedGate::new(Gate::Databases, detail));
            }
        }
    }
    if blocked.is_empty() {
        Ok(targets)
    } else {
        Err(Refusal::NotReady { blocked })
    }
}

/// Looks up the version of a binary in the releases and rollback targets of the stored plans.
pub fn version_of(state: &State, digest: Digest) -> Option<String> {
    state.plans.values().rev().find_map(|plan| {
        let release_binary = plan.release.as_ref().map(Release::binary);
        let nodes = plan.nodes.values();
        let rollback_targets = nodes.filter_map(|node| node.rollback_target.clone());
        let mut known_binaries = release_binary.into_iter().chain(rollback_targets);
        known_binaries
            .find(|binary| binary.digest == digest)
            .map(|binary| binary.version)
    })
}
