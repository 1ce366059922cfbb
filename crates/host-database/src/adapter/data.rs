//! The `Adapter` methods behind the data checks, which verify that a restart loses no records.
//!
//! A model is one kind of data, such as SQL tables, keys or documents.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use aegis_updates_host_os::files;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Reading;

use super::Adapter;
use super::aegis::Aegis;
use super::aegis::count::Context;
use super::aegis::count::models::is_added;
use super::aegis::documents::DOCUMENTS_MODEL;
use super::aegis::survey::Survey;
use super::aegis::survey::model_files::ModelFiles;
use super::aegis::vault::VAULT_MODEL;
use super::inventory::Counter;
use crate::copies::DataDir;

/// The source address from which the daemon reaches its database while clients are refused. The
/// daemon lacks the capability to mark its sockets.
pub const FENCE_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 174, 97, 1);
/// IPv6 has no spare loopback address, so the listener adds this unique local one to `lo`.
pub const FENCE_SOURCE_V6: Ipv6Addr = Ipv6Addr::new(0xfd7c, 0x93d2, 0xae61, 0, 0, 0, 0, 1);

/// Returns the exempt source address for connections to `database`.
pub const fn fence_source(database: IpAddr) -> IpAddr {
    match database {
        IpAddr::V4(_) => IpAddr::V4(FENCE_SOURCE),
        IpAddr::V6(_) => IpAddr::V6(FENCE_SOURCE_V6),
    }
}

/// The only model that Aegis replicates.
pub(crate) const REPLICATED_MODEL: &str = "sql";

impl Adapter {
    /// Counts every model through the database's API. Also returns the result of `survey`.
    pub async fn count(
        &self,
        context: &Context,
        survey: impl Future<Output = Result<Option<Survey>, DataError>>,
    ) -> Result<(Reading, Survey), DataError> {
        match self {
            Self::Aegis(aegis) => Box::pin(aegis.count(context, survey)).await,
            Self::Http(http) => {
                context.wait_if_early().await;
                Ok((http.count().await?, Survey::default()))
            }
        }
    }

    /// Checks that the database can be counted. Cheap enough for a plan's preview.
    pub async fn probe_count(&self) -> Result<(), DataError> {
        match self {
            Self::Aegis(aegis) => aegis.probe_count().await,
            Self::Http(http) if http.counters().is_empty() => Err(DataError::NotCountable),
            Self::Http(_) => Ok(()),
        }
    }

    /// Whether the database has routes that count its data, or `None` if it does not say.
    pub async fn is_countable(&self) -> Option<bool> {
        match self.probe_count().await {
            Err(DataError::NotCountable) => Some(false),
            Err(why) if !why.is_login() => None,
            _ => Some(true),
        }
    }

    /// Explains `DataError::NotCountable` to an operator.
    pub const fn why_uncountable(&self) -> &'static str {
        match self {
            Self::Aegis(_) => "the database has the route of no known model",
            Self::Http(_) => "`database.http.inventory` is not configured",
        }
    }

    pub const fn surveys_files(&self) -> bool {
        matches!(self, Self::Aegis(_))
    }

    /// Reads what the database's files show and its API does not. Blocking.
    pub fn survey(&self, data: &DataDir) -> Result<Option<Survey>, files::Error> {
        let read = || Survey::read(data, &self.model_files());
        self.surveys_files().then(read).transpose()
    }

    /// Adds to a trial's reading which files have content after the binary's clean stop. Blocking.
    pub fn survey_stopped(&self, data: &DataDir, reading: &mut Reading) {
        for (model, paths) in self.model_files() {
            if let Some(state) = reading.states.get_mut(&model) {
                state.filled_at_stop = Some(ModelFiles::read(data, &paths).filled);
            }
        }
    }

    /// Returns the client for exports and fingerprints, which only Aegis has.
    pub const fn as_aegis(&self) -> Result<&Aegis, DataError> {
        match self {
            Self::Aegis(aegis) => Ok(aegis),
            Self::Http(_) => Err(DataError::NotCountable),
        }
    }

    /// Returns the models whose values a trial can compare.
    pub fn hashable_models(&self) -> BTreeSet<String> {
        match self {
            Self::Aegis(aegis) => aegis.models().into_keys().map(str::to_owned).collect(),
            Self::Http(_) => BTreeSet::new(),
        }
    }

    /// Returns the models that can be exported in a form that every version reads.
    pub fn convertible_models(&self) -> BTreeSet<String> {
        match self {
            Self::Aegis(_) => [DOCUMENTS_MODEL.to_owned()].into(),
            Self::Http(_) => BTreeSet::new(),
        }
    }

    /// Returns the paths in the data directory of each model that can be restored alone.
    pub fn model_files(&self) -> BTreeMap<String, Vec<String>> {
        let models: BTreeMap<&str, &Counter> = match self {
            Self::Aegis(aegis) => aegis.models(),
            Self::Http(http) => http
                .counters()
                .iter()
                .map(|(name, it)| (&**name, it))
                .collect(),
        };
        let models = models.into_iter().filter(|(_, it)| !it.files.is_empty());
        models
            .map(|(name, it)| (name.to_owned(), it.files.clone()))
            .collect()
    }

    /// Returns the models that Aegis 0.5.0 and the operator have added.
    pub fn added_models(&self) -> BTreeSet<String> {
        let models = self.as_aegis().map(Aegis::models).unwrap_or_default();
        let added = models.into_keys().filter(|name| is_added(name));
        added.map(str::to_owned).collect()
    }

    /// Returns the files of the `added_models`.
    pub fn added_model_files(&self) -> BTreeMap<String, Vec<String>> {
        let added = self.added_models();
        let mut files = self.model_files();
        files.retain(|model, _| added.contains(model));
        files
    }

    /// Returns the models that some versions of the database lose at every restart.
    pub fn models_in_memory(&self) -> BTreeSet<String> {
        match self {
            Self::Aegis(_) => [VAULT_MODEL.to_owned()].into(),
            Self::Http(_) => BTreeSet::new(),
        }
    }

    /// Chooses the login for a trial's next binary, which starts with `environment`.
    pub fn add_trial_login(
        &self,
        data: &DataDir,
        environment: &mut BTreeMap<String, String>,
    ) -> Result<(), DataError> {
        match self {
            Self::Aegis(aegis) => aegis.add_trial_login(data, environment),
            Self::Http(_) => Ok(()),
        }
    }

    /// Whether closing the database's port stops every write. Another database may receive writes
    /// from its peers on a port that the daemon does not know.
    pub const fn can_refuse_clients(&self) -> bool {
        matches!(self, Self::Aegis(_))
    }

    /// Whether peers send this node writes that it misses while it is down, or `None` if the
    /// database does not say.
    pub async fn accepts_replication(&self) -> Option<bool> {
        match self {
            Self::Aegis(aegis) => aegis.accepts_replication().await,
            Self::Http(_) => Some(false),
        }
    }

    /// Whether the database keeps its data only in memory if it has no data directory.
    pub const fn is_in_memory_without_data_dir(&self) -> bool {
        matches!(self, Self::Aegis(_))
    }
}
