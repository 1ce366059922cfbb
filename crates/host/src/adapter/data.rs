//! The `Adapter` methods behind the data checks, which verify that a restart loses no records.
//!
//! A model is one kind of data, such as SQL tables, keys or documents. An inventory holds the
//! record counts of each model.

use std::path::Path;

use aegis_updates_core::base::digest::Digest;

use super::Adapter;
use super::aegis::inventory as aegis;
use crate::inventory::{Inventory, Items};

/// The only model that Aegis replicates.
pub const REPLICATED_MODEL: &str = "sql";

impl Adapter {
    /// Counts every model. A model that cannot be counted carries the reason.
    pub async fn inventory(&self) -> Inventory {
        match self {
            Self::Aegis(aegis) => aegis.inventory().await,
            Self::Http(http) => http.inventory().await,
        }
    }

    /// Returns a description of the data that the inventory omits, or `None` if it omits nothing.
    /// Fails with the reason if no inventory can be taken. Cheap enough for a plan's preview.
    pub async fn inventory_limits(&self) -> Result<Option<&'static str>, String> {
        match self {
            Self::Aegis(server) => server.probe_inventory().await.map(|()| Some(aegis::LIMITS)),
            Self::Http(http) if http.counters().is_empty() => {
                Err("`database.http.inventory` is not configured".to_owned())
            }
            Self::Http(_) => Ok(None),
        }
    }

    /// Hashes a model's records, regardless of their order and file format.
    pub async fn content_digest(&self, model: &str, data_dir: &Path) -> Result<Digest, String> {
        match self {
            Self::Aegis(aegis) => aegis.content_digest(model, data_dir).await,
            Self::Http(_) => Err(
                "the http adapter can count records but cannot compare their content".to_owned(),
            ),
        }
    }

    /// Returns the paths in the data directory that a rollback restores for this model.
    pub fn model_files(&self, model: &str) -> Vec<String> {
        match self {
            Self::Aegis(_) => aegis::model_files(model)
                .iter()
                .map(ToString::to_string)
                .collect(),
            Self::Http(http) => http
                .counters()
                .get(model)
                .map(|counter| counter.files.clone())
                .unwrap_or_default(),
        }
    }

    /// Whether peers send this node writes that it misses while it is down.
    pub async fn accepts_replication(&self) -> bool {
        match self {
            Self::Aegis(aegis) => aegis.accepts_replication().await,
            Self::Http(_) => false,
        }
    }

    /// Returns the row counts of the replicated tables on the node at `address`, or `None` if they
    /// cannot be read.
    pub async fn row_counts(&self, address: &str) -> Option<Items> {
        match self {
            Self::Aegis(aegis) => aegis.count_table_rows(address).await.ok(),
            Self::Http(_) => None,
        }
    }

    /// Whether the database keeps its data only in memory if it has no data directory.
    pub const fn is_in_memory_without_data_dir(&self) -> bool {
        matches!(self, Self::Aegis(_))
    }
}
