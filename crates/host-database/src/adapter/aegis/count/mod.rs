//! Counts the data of an Aegis database server through its HTTP API, so that an update can verify
//! that a restart lost no records. Also checks whether peers can replicate to the server.
//!
//! `built_in` describes each model, and a `Survey` adds what only the files show.

mod built_in;
mod keys;
pub(super) mod listing;
pub(crate) mod models;
mod requests;
mod series;
pub(super) mod statements;
pub(super) mod tables;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use aegis_updates_model::data::carry::SETTINGS;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::{Count, Items, Reading};
use aegis_updates_model::plans::findings::LOGINS;
use futures_util::future::join_all;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use self::models::{CONSENT, DOCUMENTS, GRAPH, KEYS, Model, ROLES, SERIES, SQL, USERS};
pub use self::requests::next_forwarded_for;
pub(crate) use self::requests::{
    FORWARDED_PREFIX, bad_response, encode_path_segment, with_count_options,
};
pub use self::tables::live_rows::RowCounter;
use super::Aegis;
use super::survey::Survey;
use super::survey::oversized::LIMITED_VERSIONS;
use super::vault::VAULT_MODEL;
use crate::adapter::inventory::{Counter, no_count};

/// The versions of a secret that an export omits.
pub const OLD_SECRETS: &str = "old versions of secrets";

/// What a count needs to know in addition to the server's responses and files.
pub struct Context {
    pub server: Server,
    pub known: KnownItems,
    /// The graph's counts, if it is known to be unchanged. Counting it means downloading it.
    pub graph: Option<Items>,
    /// Until then, only the survey runs. A response describes the moment of its request, however long it takes.
    pub not_before: Option<Instant>,
    pub unix_ms: u64,
}

impl Context {
    /// Waits until `not_before`.
    pub(crate) async fn wait_if_early(&self) {
        if let Some(moment) = self.not_before {
            sleep_until(moment).await;
        }
    }
}

#[derive(Clone, Copy)]
pub enum Server {
    /// It runs on a scratch copy.
    Trial,
    Live {
        started_unix_ms: u64,
        /// The host keeps a copy of the files as they were before this process started.
        has_copy: bool,
    },
}

/// The items that earlier readings had, and that no route lists.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct KnownItems {
    tables: BTreeSet<String>,
    metrics: BTreeSet<String>,
}

impl KnownItems {
    pub fn add(&mut self, reading: &Reading) {
        for (names, model) in [
            (&mut self.tables, SQL.name),
            (&mut self.metrics, SERIES.name),
        ] {
            names.extend(
                reading
                    .items(model)
                    .into_iter()
                    .flat_map(Items::keys)
                    .cloned(),
            );
        }
    }

    fn tables_of(&self, database: &str) -> BTreeSet<String> {
        let all = self.tables.iter().map(|item| tables::split(item));
        all.filter(|it| it.0 == database)
            .map(|it| it.1.to_owned())
            .collect()
    }
}

impl Aegis {
    /// Counts every model. Fails unless the server responds to every request. `survey` starts at once,
    /// even before `not_before`, and its result is returned too.
    pub async fn count(
        &self,
        context: &Context,
        survey: impl Future<Output = Result<Option<Survey>, DataError>>,
    ) -> Result<(Reading, Survey), DataError> {
        // This request goes first, so that only one logs in.
        match self.probe_count().await {
            Ok(()) | Err(DataError::BadResponse { .. }) => {}
            Err(why) => return Err(why),
        }
        let graph = async {
            if let Some(items) = &context.graph {
                return Ok(items.clone());
            }
            context.wait_if_early().await;
            self.count_listed(GRAPH, GRAPH.name).await
        };
        let vault = async {
            context.wait_if_early().await;
            self.vault_status().await
        };
        // The counts follow the survey, or the file of a new collection would look unread.
        let others = async {
            let survey = survey.await?.unwrap_or_default();
            context.wait_if_early().await;
            let reading = self.count_surveyed(&survey, context).await?;
            Ok::<_, DataError>((reading, survey))
        };
        let (others, graph, vault) = tokio::join!(others, graph, vault);
        let (mut reading, survey) = others?;
        record(&mut reading, GRAPH.name, graph.map(Count::Exact))?;
        if vault.as_ref().is_ok_and(|it| it.sealed) {
            reading.sealed.insert(VAULT_MODEL.to_owned());
        }
        record(
            &mut reading,
            VAULT_MODEL,
            vault.map(|it| Count::Exact(it.items())),
        )?;
        for model in self.models().into_keys() {
            survey.describe_model(model, &mut reading);
        }
        survey.describe_files(&mut reading);
        if !survey.oversized.is_empty() && self.limits_collections().await? {
            let state = reading.states.entry(DOCUMENTS.name.to_owned()).or_default();
            state.unloadable.clone_from(&survey.oversized);
        }
        Ok((reading, survey))
    }

    /// Whether the server's version cannot load an oversized collection. Fails if the version is unknown.
    async fn limits_collections(&self) -> Result<bool, DataError> {
        let health = self.health().await;
        let detail = health.detail;
        let version = health.version.ok_or(DataError::Unhealthy { detail })?;
        Ok(version.starts_with(LIMITED_VERSIONS))
    }

    /// Counts all stored models but the graph, concurrently.
    async fn count_surveyed(
        &self,
        survey: &Survey,
        context: &Context,
    ) -> Result<Reading, DataError> {
        let mut models = self.models();
        models.retain(|name, _| ![GRAPH.name, SERIES.name].contains(name));
        let counts = models
            .iter()
            .map(|(name, it)| self.read_model(name, it, survey, context));
        let mut reading = Reading::default();
        for part in join_all(Vec::from_iter(counts)).await {
            reading.absorb(part?);
        }
        Ok(reading)
    }

    /// Counts one model. The documents come with the time series, whose count needs them.
    async fn read_model(
        &self,
        name: &str,
        counter: &Counter,
        survey: &Survey,
        context: &Context,
    ) -> Result<Reading, DataError> {
        let mut reading = Reading::default();
        let count = match name {
            _ if name == SQL.name => self.count_rows(survey, context, &mut reading).await,
            _ if name == KEYS.name => self.count_keys(survey, &mut reading).await,
            _ if name == CONSENT.name => self.count_consent(&mut reading).await,
            _ if name == DOCUMENTS.name => self.count_documents().await.map(Count::Exact),
            _ if name == USERS.name => self.count_listed(USERS, name).await.map(Count::Exact),
            _ if name == ROLES.name => self.count_listed(ROLES, name).await.map(Count::Exact),
            _ => self.count_added(name, counter).await.map(Count::Exact),
        };
        record(&mut reading, name, count)?;
        if name == DOCUMENTS.name {
            let points = self.count_points(survey, context, &mut reading).await;
            record(&mut reading, SERIES.name, points)?;
        }
        Ok(reading)
    }

    /// Checks that the server can be counted, which usually takes one cheap request. It cannot only if
    /// it has no model's route.
    pub async fn probe_count(&self) -> Result<(), DataError> {
        let mut models = Vec::from_iter(self.models());
        // The graph's route returns all its records.
        models.sort_by_key(|(name, _)| (*name != DOCUMENTS.name, *name == GRAPH.name));
        for (_, counter) in models {
            match self.get(&self.settings.address, &counter.url).await {
                Err(DataError::NotCountable) => {}
                response => return response.map(drop),
            }
        }
        Err(DataError::NotCountable)
    }

    /// Whether peers can replicate to this server, or `None` if it does not say. They use plain HTTP
    /// and never log in.
    pub async fn accepts_replication(&self) -> Option<bool> {
        if self.scheme != "http" {
            return Some(false);
        }
        match self.anonymous_status(SQL.url()).await.ok()?.as_u16() {
            200..300 => Some(true),
            401 | 403 | 404 => Some(false),
            _ => None,
        }
    }

    /// Whether the server is known to hold data that its peers do not get. With users or TLS, that is
    /// all of it. Otherwise it is everything but SQL tables.
    pub async fn has_unreplicated_data(&self) -> bool {
        let status = self.anonymous_status(SQL.url()).await;
        if self.scheme != "http" || status.is_ok_and(|it| matches!(it.as_u16(), 401 | 403)) {
            return true;
        }
        let has_records = |items: Result<Items, DataError>| {
            items.is_ok_and(|it| it.values().any(|count| *count > 0))
        };
        let mut models = self.models();
        // Every server has the built-in roles. The graph comes last, because its route returns all its records.
        models.retain(|name, _| ![SQL.name, ROLES.name, SERIES.name, GRAPH.name].contains(name));
        let counts = models.iter().map(|(name, it)| self.count_added(name, it));
        let (counts, vault) = tokio::join!(join_all(Vec::from_iter(counts)), self.vault_status());
        counts.into_iter().any(has_records)
            || vault.is_ok_and(|it| it.secret_count > 0)
            || self.has_recent_points().await
            || has_records(self.count_listed(GRAPH, GRAPH.name).await)
    }

    /// Names the kinds of data that the server has, that every restart loses, and whose loss needs no
    /// consent. `is_carried` tells whether the host exports what it can.
    pub async fn forgotten(&self, is_carried: bool) -> Vec<String> {
        let has = async |path, pointer| {
            let response = self.call(Method::GET, path, None).await;
            response.is_ok_and(|it| it.pointer(pointer).is_some())
        };
        let has_secrets = self
            .vault_status()
            .await
            .is_ok_and(|it| it.secret_count > 0);
        let shield = self.read_shield().await;
        let loses_shield = match &shield {
            Ok(shield) => !is_carried && !shield.is_default(),
            Err(why) => *why != DataError::NotCountable && !why.is_interruption(),
        };
        let has_users = self
            .anonymous_status("/api/v1/vault/status")
            .await
            .is_ok_and(|it| it.as_u16() == 401);
        let kinds = [
            ("streams", has("/api/v1/streaming/channels", "/0").await),
            (
                "erasure certificates",
                has("/api/v1/compliance/certificates", "/certificates/0").await,
            ),
            ("the vault's audit log", has_secrets),
            (OLD_SECRETS, has_secrets),
            (SETTINGS, loses_shield),
            (LOGINS, has_users),
        ];
        let found = kinds.into_iter().filter(|(_, is_found)| *is_found);
        found.map(|(kind, _)| kind.to_owned()).collect()
    }

    /// Returns the numbers of keys, documents, rows, secrets and transit keys, from three requests.
    pub async fn totals(&self) -> Option<[u64; 5]> {
        let stats = self
            .call(Method::GET, "/api/v1/admin/database?local=true", None)
            .await
            .ok()?;
        let rows = self.count_model(&SQL).await.ok()?.values().sum();
        let vault = self.vault_status().await.ok()?;
        let (keys, documents) = (
            stats["total_keys"].as_u64()?,
            stats["total_documents"].as_u64()?,
        );
        Some([
            keys,
            documents,
            rows,
            vault.secret_count,
            vault.transit_key_count,
        ])
    }

    pub async fn count_documents(&self) -> Result<Items, DataError> {
        self.count_model(&DOCUMENTS).await
    }

    pub(super) async fn count_model(&self, model: &Model) -> Result<Items, DataError> {
        self.count_at(&self.settings.address, *model).await
    }

    async fn count_at(&self, address: &str, model: Model) -> Result<Items, DataError> {
        let get = |url: String| async move { self.get(address, &url).await };
        model.counter().count(model.name, get).await
    }

    /// If the login's role may not use the route, only this model goes uncounted.
    async fn count_added(&self, model: &str, counter: &Counter) -> Result<Items, DataError> {
        let get = |url: String| async move { self.call(Method::GET, &url, None).await };
        counter.count(model, get).await
    }

    async fn count_rows(
        &self,
        survey: &Survey,
        context: &Context,
        reading: &mut Reading,
    ) -> Result<Count, DataError> {
        let mut items = self.count_model(&SQL).await?;
        let (others, unread) = self.count_other_databases(survey, context).await?;
        items.extend(others);
        // Nothing reads these fingerprints after a planned start.
        if !matches!(context.server, Server::Live { has_copy: true, .. })
            && let Some(content) = self.fingerprint_equal_counts(&items).await?
        {
            reading.contents.insert(SQL.name.to_owned(), content);
        }
        if !survey.databases.is_empty() {
            reading.unread_files.insert(SQL.name.to_owned(), unread);
        }
        Ok(Count::Exact(items))
    }

    /// Aegis cannot serialize a custom purpose, and then saves no consent records at all.
    async fn count_consent(&self, reading: &mut Reading) -> Result<Count, DataError> {
        let totals = self.call(Method::GET, CONSENT.url(), None).await?;
        let mut items = Items::new();
        for (item, pointer) in [
            (CONSENT.name, CONSENT.counter().pointer.as_str()),
            ("history", "/total_history_entries"),
            ("do not sell", "/do_not_sell_count"),
        ] {
            let count = totals.pointer(pointer).and_then(|it| it.as_u64());
            items.insert(item.to_owned(), count.ok_or_else(|| no_count(pointer))?);
        }
        let mut purposes = totals["consents_by_purpose"]
            .as_object()
            .into_iter()
            .flatten();
        if purposes.any(|(purpose, _)| purpose.starts_with("custom")) {
            reading.unsaved.insert(CONSENT.name.to_owned());
        }
        Ok(Count::Exact(items))
    }
}

/// Adds a model's count, unless the binary lacks the model. Fails if the server did not respond.
fn record(
    reading: &mut Reading,
    model: &str,
    count: Result<Count, DataError>,
) -> Result<(), DataError> {
    let count = match count {
        Ok(count) => count,
        Err(DataError::NotCountable) => return Ok(()),
        Err(why @ DataError::BadResponse { .. }) => Count::Refused(why),
        Err(why) => return Err(why),
    };
    reading.models.insert(model.to_owned(), count);
    Ok(())
}
