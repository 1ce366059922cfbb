//! Fingerprints the SQL tables in a trial.

use aegis_updates_host_os::files::io_failure;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fingerprint::{Content, Fingerprint};
use aegis_updates_model::data::reading::Items;
use serde_json::Value;

use super::query::Rows;
use super::split;
use crate::adapter::Aegis;
use crate::adapter::aegis::survey::Survey;
use crate::adapter::aegis::survey::database::{DEFAULT_DATABASE, Database, file_of};
use crate::copies::DataDir;

impl Aegis {
    /// Fingerprints these tables. One that the server does not list completely has no entry.
    pub(crate) async fn table_content(
        &self,
        items: &Items,
        data: &DataDir,
        survey: &Survey,
    ) -> Result<Content, DataError> {
        let mut content = describe_databases(items, survey);
        for (item, count) in items {
            match self.fingerprint_table(item, *count, data).await {
                Ok(rows @ Some(_)) => {
                    content.insert(item.clone(), rows);
                }
                Err(why) if why.is_interruption() => return Err(why),
                Ok(None) | Err(_) => {}
            }
        }
        Ok(content)
    }

    /// Returns `None` unless the listing is complete.
    async fn fingerprint_table(
        &self,
        item: &str,
        count: u64,
        data: &DataDir,
    ) -> Result<Option<Fingerprint>, DataError> {
        let (database, table) = split(item);
        let Rows::Listed(rows) = self.select("*", database, table, 0).await? else {
            return Ok(None);
        };
        // The default database's count includes the rows that a transaction has deleted. If the file
        // does not show how many those are, the server must confirm that no row follows the last.
        let is_complete = rows.count == count
            || match Database::read(data, database).map_err(io_failure)? {
                Some(file) if file.is_opaque() && database == DEFAULT_DATABASE => {
                    let rest = self.select("1", database, table, rows.count).await?;
                    matches!(rest, Rows::Listed(rest) if rest.count == 0)
                }
                file => file.and_then(|it| it.content?.rows.remove(table)) == Some(rows.count),
            };
        Ok(is_complete.then_some(rows.fingerprint))
    }
}

/// Returns the entries that stand for whole databases, because an opaque file may hold tables that
/// no reading names (R13).
fn describe_databases(items: &Items, survey: &Survey) -> Content {
    let mut content = Content::new();
    for (database, file) in &survey.databases {
        // This entry keeps the other fingerprints from proving that the model is unchanged.
        if file.is_opaque() {
            content.insert(format!("{database}/*"), None);
        }
        // A binary that empties the database lacks this entry, because it saves that as plain JSON.
        if file.content.as_ref().is_some_and(|it| it.is_opaque)
            || items.keys().any(|item| split(item).0 == database)
        {
            content.insert(file_of(database), Some(Fingerprint::of([&Value::Null])));
        }
    }
    content
}
