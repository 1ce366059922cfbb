//! The operator-managed part of the cluster state: settings, plans, tokens, the trusted repository,
//! quarantines, attempted releases, scopes, holds, labels and minimum cache epochs.
//!
//! A state snapshot is a digest of these rows that a majority signs. A cluster-state backup
//! contains the rows, and a new cluster can import them. Host reports and clocks are not included.

use std::collections::BTreeMap;

use aegis_updates_model::access::token::{Permission, Token};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::version;
use aegis_updates_model::plans::hold::Hold;
use aegis_updates_model::releases::distribution::Distribution;
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_model::scopes::Scope;
use serde::{Deserialize, Serialize};

use super::attempts::{self, Attempt};
use super::state::{Cluster, State};
use super::table::{Row, RowError, Stored, Table, decode, encode};
use super::{commands, persistence};
use crate::restrictions::{Restriction, lifted_from_scope, lifted_from_settings};

/// The row kinds (key prefixes) of the operator-managed tables.
const MANAGED_KINDS: [&str; 6] = [
    "plan",
    "token",
    "repository",
    "quarantine",
    "scope",
    "floor",
];
/// The key of the row that holds `ManagedSettings`.
const SETTINGS_KEY: &str = "settings";

/// The operator-managed fields of the cluster metadata.
#[derive(Serialize, Deserialize)]
struct ManagedSettings {
    cluster: Option<Cluster>,
    version: version::Cluster,
    next_plan: u64,
    cache_floor: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    holds: BTreeMap<String, Hold>,
    /// The labels of each node that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<NodeName, BTreeMap<NodeName, NodeName>>,
    #[serde(default, skip_serializing_if = "Distribution::is_default")]
    distribution: Distribution,
    /// The releases that have had a plan. `None` if the backup does not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    attempts: Option<Vec<Attempt>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_policy_unconfirmed: bool,
}

/// The decoded rows of a cluster-state backup.
pub struct Backup {
    settings: ManagedSettings,
    tables: State,
}

impl Backup {
    pub fn read(rows: &[Stored]) -> Result<Self, RowError> {
        let is_settings = |(key, _): &&Stored| key == SETTINGS_KEY.as_bytes();
        let settings = rows.iter().find(is_settings);
        let (_, settings) = settings.ok_or(RowError::MissingSettings)?;
        let table_rows = rows.iter().filter(|row| !is_settings(row));
        Ok(Self {
            settings: decode(SETTINGS_KEY, settings)?,
            tables: persistence::restore(table_rows.cloned())?,
        })
    }

    /// Returns the repository if its window could roll a rejected release after a restore, because
    /// the backup lacks attempts.
    pub fn unconfirmed_policy(&self) -> Option<&Repository> {
        let lacks_attempts =
            self.settings.attempts.is_none() || self.settings.is_policy_unconfirmed;
        let repository = self.tables.repositories.get(&());
        repository.filter(|it| lacks_attempts && it.window.is_some())
    }

    /// Returns the restrictions that a restore into a cluster with these settings and scopes
    /// removes. The backup's settings replace the cluster's, but the cluster keeps its own scopes.
    pub fn lifted<'a>(
        &self,
        settings: Option<&commands::Settings>,
        scopes: impl Iterator<Item = &'a Scope>,
    ) -> Vec<Restriction> {
        let from_settings = settings
            .zip(self.settings.cluster.as_ref())
            .map(|(current, restored)| lifted_from_settings(current, &restored.settings));
        let from_scopes = scopes.filter_map(|kept| {
            let skipped = self.tables.scopes.get(&kept.name)?;
            Some(lifted_from_scope(skipped, Some(kept)))
        });
        from_settings
            .into_iter()
            .chain(from_scopes)
            .flatten()
            .collect()
    }
}

/// Returns the operator-managed state as encoded key-value rows.
pub fn rows(state: &State) -> Result<Vec<Stored>, RowError> {
    let mut labels = state.head.restored_labels.clone();
    let labelled = state.nodes.values().filter(|node| !node.labels.is_empty());
    labels.extend(labelled.map(|node| (node.name.clone(), node.labels.clone())));
    let settings = ManagedSettings {
        holds: state.head.holds.clone(),
        labels,
        cluster: state.head.cluster.clone(),
        version: state.head.version,
        next_plan: state.head.plans_created,
        cache_floor: state.head.cache_floor,
        distribution: state.head.distribution,
        attempts: Some(attempts::all(state)),
        is_policy_unconfirmed: state.head.is_policy_unconfirmed,
    };
    let mut rows = vec![(SETTINGS_KEY.as_bytes().to_vec(), encode(&settings)?)];
    let tables = state.tables().into_iter();
    for table in tables.filter(|table| MANAGED_KINDS.contains(&table.kind())) {
        rows.extend(table.all()?);
    }
    Ok(rows)
}

/// Returns the rows of a backup that does not record the attempted releases.
#[cfg(any(test, feature = "testing"))]
pub fn rows_without_attempts(state: &State) -> Result<Vec<Stored>, RowError> {
    let mut rows = rows(state)?;
    let mut settings = Backup::read(&rows)?.settings;
    settings.attempts = None;
    rows.retain(|(key, _)| key != SETTINGS_KEY.as_bytes());
    rows.push((SETTINGS_KEY.into(), encode(&settings)?));
    Ok(rows)
}

/// Returns the digest that a member signs for a state snapshot. It is equal on all members at the
/// same entry.
pub fn digest(state: &State) -> Result<Digest, RowError> {
    Ok(persistence::digest_of(rows(state)?))
}

/// Returns the cluster version of the cluster that wrote a backup, if its rows record one.
pub fn cluster_version<'a>(
    mut rows: impl Iterator<Item = (&'a str, &'a [u8])>,
) -> Option<version::Cluster> {
    let (_, settings) = rows.find(|(key, _)| *key == SETTINGS_KEY)?;
    crate::migration::row_version(SETTINGS_KEY, settings).ok()
}

/// Imports the rows of another cluster's backup, and returns the restrictions that this removed.
///
/// Nodes and plans are not imported. Hosts report their state when they join, and the old cluster's
/// journal has the history of its plans.
pub(crate) fn import(state: &mut State, rows: &[Stored]) -> Result<Vec<Restriction>, RowError> {
    let backup = Backup::read(rows)?;
    let current_settings = state.head.cluster.as_ref().map(|it| &it.settings);
    let lifted = backup.lifted(current_settings, state.scopes.values());
    state.head.is_policy_unconfirmed = backup.unconfirmed_policy().is_some();
    insert_missing(
        &mut state.attempts,
        backup.settings.attempts.iter().flatten(),
    );
    let settings = backup.settings;
    let backup_state = backup.tables;
    if let (Some(current), Some(cluster)) = (&mut state.head.cluster, settings.cluster) {
        current.settings = cluster.settings;
    }
    state.head.plans_created = state.head.plans_created.max(settings.next_plan);
    state.head.cache_floor = state.head.cache_floor.max(settings.cache_floor);
    if !settings.distribution.is_default() {
        state.head.distribution = settings.distribution;
    }
    for (holder, hold) in settings.holds {
        let current = state.head.holds.get(&holder);
        let would_shorten = current.is_some_and(|it| it.until_wall_ms > hold.until_wall_ms);
        if !would_shorten {
            state.head.holds.insert(holder, hold);
        }
    }
    for (name, labels) in settings.labels {
        match state.node_mut(&name) {
            Ok(node) => node.labels.extend(labels),
            Err(_) => drop(state.head.restored_labels.insert(name, labels)),
        }
    }
    // A join token was issued for a host of the old cluster.
    let is_access_token = |token: &&Token| token.permission != Permission::Join;
    insert_missing(
        &mut state.tokens,
        backup_state.tokens.values().filter(is_access_token),
    );
    insert_missing(&mut state.repositories, backup_state.repositories.values());
    insert_missing(&mut state.quarantine, backup_state.quarantine.values());
    insert_missing(&mut state.scopes, backup_state.scopes.values());
    insert_missing(&mut state.floors, backup_state.floors.values());
    Ok(lifted)
}

/// Inserts the rows whose keys are not in the table yet.
fn insert_missing<'a, R: Row + 'a>(table: &mut Table<R>, rows: impl Iterator<Item = &'a R>) {
    for row in rows {
        if !table.contains_key(&row.key()) {
            table.insert(row.clone());
        }
    }
}
