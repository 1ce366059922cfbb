//! Reads the tables of an SQL database from its file.
//!
//! A file is *opaque* if it has an unknown encoding, such as the compressed one of 0.4.0. No route
//! names its tables, so only the first save shows whether a process has loaded it.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_host_os::files::Error;
use aegis_updates_host_os::unix_ms;
use aegis_updates_model::data::reading::Items;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::Survey;
use super::settled::{self, Extent, Stored};
use crate::copies::DataDir;

pub(crate) const DEFAULT_DATABASE: &str = "default";
/// Aegis saves as soon as it has started. A save that has not ended after this time has failed.
const FIRST_SAVE_TIMEOUT_MS: u64 = 60_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Database {
    /// The number of rows that a query returns, by the name under which the table was created.
    pub rows: Items,
    /// The names that the tables had in the process that wrote the file.
    pub schemas: BTreeSet<String>,
    /// A trial's process has loaded this database from an opaque file, so the other fields are empty.
    #[serde(default)]
    pub is_opaque: bool,
}

#[derive(Deserialize)]
struct DatabaseFile {
    tables: Vec<Table>,
    schemas: Vec<Schema>,
}

#[derive(Deserialize)]
struct Table {
    name: String,
    rows: Vec<IgnoredAny>,
    /// Not zero for a row that a transaction has deleted.
    #[serde(default)]
    row_deleted_version: Vec<u64>,
}

#[derive(Deserialize)]
struct Schema {
    name: String,
}

pub(crate) fn file_of(database: &str) -> String {
    format!("databases/{database}.json")
}

impl Database {
    /// Blocking.
    pub(crate) fn read(data: &DataDir, name: &str) -> Result<Option<Stored<Self>>, Error> {
        settled::read(data, &file_of(name), Extent::Whole, |text| {
            let file: DatabaseFile = serde_json::from_slice(text).ok()?;
            let count = |table: Table| {
                let versions = table.row_deleted_version.iter().take(table.rows.len());
                let deleted = versions.filter(|version| **version != 0).count();
                (table.name, (table.rows.len() - deleted) as u64)
            };
            Some(Self {
                rows: file.tables.into_iter().map(count).collect(),
                schemas: file.schemas.into_iter().map(|it| it.name).collect(),
                is_opaque: false,
            })
        })
    }

    pub(crate) fn has_renamed_table(&self) -> bool {
        !self.rows.keys().eq(&self.schemas)
    }
}

impl Stored<Database> {
    /// A file that a crash has cut off or filled with zeros is damaged, and not opaque.
    pub(crate) fn is_opaque(&self) -> bool {
        match &self.content {
            Some(database) => database.is_opaque,
            None => !self.is_cut_off() && self.first_byte != 0,
        }
    }
}

impl Survey {
    /// Repeats `read` until the survey shows which opaque files a new process has loaded.
    pub async fn after_start(
        started_unix_ms: u64,
        read: impl Fn() -> Result<Option<Self>, Error>,
    ) -> Result<Option<Self>, Error> {
        while let Some(mut survey) = read()? {
            let (mut databases, mut is_known) = (std::mem::take(&mut survey.databases), true);
            for file in databases.values_mut().filter(|it| it.is_opaque()) {
                let is_loaded = survey.is_loaded(file, started_unix_ms, unix_ms());
                is_known &= is_loaded.is_some();
                file.content = (is_loaded == Some(true)).then(|| Database {
                    is_opaque: true,
                    ..Database::default()
                });
            }
            if is_known {
                return Ok(Some(Self {
                    databases,
                    ..survey
                }));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// Whether the process has loaded this file, or `None` until its first save shows that. A save
    /// rewrites every loaded database, and no other.
    pub(crate) fn is_loaded(
        &self,
        file: &Stored<Database>,
        started_unix_ms: u64,
        unix_ms: u64,
    ) -> Option<bool> {
        let is_rewritten = file.modified_unix_ms >= started_unix_ms;
        let is_known = is_rewritten
            || !file.is_writable
            || self.saved_unix_ms() >= started_unix_ms
            || unix_ms.abs_diff(started_unix_ms) > FIRST_SAVE_TIMEOUT_MS;
        is_known.then_some(is_rewritten)
    }

    /// Describes, for a finding, the tables that no check may have covered.
    pub fn unnamed_tables(&self) -> impl Iterator<Item = String> {
        let opaque = self.databases.iter().filter(|(_, file)| file.is_opaque());
        opaque.map(|(name, _)| format!("any unknown tables in {}", file_of(name)))
    }
}
