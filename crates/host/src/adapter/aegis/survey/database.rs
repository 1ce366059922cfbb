//! Reads the tables of an SQL database from its file.

use std::collections::BTreeSet;

use aegis_updates_core::data::reading::Items;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::settled::{self, Extent, Stored};
use crate::copies::DataDir;
use crate::storage::files::Error;

pub(crate) const DEFAULT_DATABASE: &str = "default";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Database {
    /// The number of rows that a query returns, by the name under which the table was created.
    pub rows: Items,
    /// The names that the tables had in the process that wrote the file.
    pub schemas: BTreeSet<String>,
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
    pub fn read(data: &DataDir, name: &str) -> Result<Option<Stored<Self>>, Error> {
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
            })
        })
    }

    pub fn has_renamed_table(&self) -> bool {
        !self.rows.keys().eq(&self.schemas)
    }
}
