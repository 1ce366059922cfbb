//! Reads from Aegis's files what its API does not show: the SQL databases other than the default
//! one, whether the vault is in use, and which files a binary has skipped. Aegis skips a file that
//! it cannot read, and reports no error.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufReader;
use std::os::unix::fs::FileExt;
use std::path::Path;

use aegis_updates_core::data::reading::{Count, Items, Reading};
use aegis_updates_core::data::unknown::Unknown;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::Aegis;
use super::count::MODEL_FILES;
use super::vault;
use crate::adapter::REPLICATED_MODEL;
use crate::copies::DataDir;
use crate::storage::files::Error;

const DEFAULT_DATABASE: &str = "databases/default.json";
/// The models that are stored in a single JSON file.
const SINGLE_FILES: [(&str, &str); 2] = [("keys", "kv_store.json"), ("graph", "graph_store.json")];
/// A longer single file has records.
const EMPTY_FILE_BYTES_MAX: u64 = 100;
/// Such models whose file is not short even if they have no records.
const ACCOUNT_FILES: [(&str, &str); 3] = [
    ("users", "users.json"),
    ("roles", "rbac.json"),
    ("consent", "consent.json"),
];
/// The entries that belong to no stored model, and that the manual describes.
const KNOWN_ENTRIES: [&str; 3] = ["vault", "audit_logs", "staging"];

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Survey {
    /// The single files and the default database, if they exist.
    files: BTreeMap<String, Shape>,
    /// The collections that have a file.
    collections: BTreeSet<String>,
    /// The rows per table of the other databases. `None` if the file is not plain JSON.
    databases: BTreeMap<String, Option<Items>>,
    /// When the vault's file was last written, if it holds any secret.
    pub vault_written_unix_ms: Option<u64>,
    /// The entries of the data directory that no model claims.
    pub unclaimed: Vec<String>,
    /// The first byte of each model's files, which tells plain JSON from other encodings.
    encodings: BTreeMap<String, BTreeSet<u8>>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Shape {
    bytes: u64,
    /// It begins and ends like a JSON array or object.
    is_json: bool,
}

#[derive(Deserialize)]
struct DatabaseFile {
    tables: Vec<Table>,
}

#[derive(Deserialize)]
struct Table {
    name: String,
    rows: Vec<IgnoredAny>,
}

impl Survey {
    /// Blocking.
    pub fn read(data: &DataDir) -> Result<Self, Error> {
        let mut survey = Self::default();
        let single_files = SINGLE_FILES.into_iter().chain(ACCOUNT_FILES);
        for (model, name) in single_files.chain([(REPLICATED_MODEL, DEFAULT_DATABASE)]) {
            let shape = survey.open(data, model, name)?.as_ref().and_then(Shape::of);
            survey
                .files
                .extend(shape.map(|shape| (name.to_owned(), shape)));
        }
        survey.collections = json_files(data, "documents")?;
        for name in survey.collections.clone() {
            survey.open(data, "documents", &format!("documents/{name}.json"))?;
        }
        for name in json_files(data, "databases")? {
            let path = format!("databases/{name}.json");
            if let Some(file) = survey
                .open(data, REPLICATED_MODEL, &path)?
                .filter(|_| path != DEFAULT_DATABASE)
            {
                let parsed = serde_json::from_reader::<_, DatabaseFile>(BufReader::new(file));
                let count =
                    |table: Table| (format!("{name}/{}", table.name), table.rows.len() as u64);
                let tables = parsed.map(|parsed| parsed.tables.into_iter().map(count).collect());
                survey.databases.insert(name, tables.ok());
            }
        }
        survey.vault_written_unix_ms = vault::written_unix_ms(|path| data.inspect(path))?;
        let is_claimed = |name: &str| {
            KNOWN_ENTRIES.contains(&name)
                || MODEL_FILES.iter().any(|(_, files)| files.contains(&name))
        };
        let entries = data.list(Path::new(""))?.into_iter();
        let names = entries.map(|path| path.display().to_string());
        survey.unclaimed = names.filter(|name| !is_claimed(name)).collect();
        Ok(survey)
    }

    /// Opens a model's file if it exists, and records its encoding.
    fn open(&mut self, data: &DataDir, model: &str, name: &str) -> Result<Option<File>, Error> {
        if !data
            .inspect(Path::new(name))?
            .is_some_and(|it| it.is_file())
        {
            return Ok(None);
        }
        let (file, mut first) = (data.open_file(Path::new(name))?, [0]);
        // A file that cannot be read keeps the zero, which no encoding starts with.
        let _ = file.read_at(&mut first, 0);
        self.encodings
            .entry(model.to_owned())
            .or_default()
            .extend(first);
        Ok(Some(file))
    }

    /// Records the files of the default database and of the other models that yielded nothing.
    fn mark_unread(&self, reading: &mut Reading) {
        let single_files = SINGLE_FILES.into_iter();
        for (model, name) in single_files.chain([(REPLICATED_MODEL, DEFAULT_DATABASE)]) {
            let (Some(items), Some(shape)) = (reading.items(model), self.files.get(name)) else {
                continue;
            };
            // A table is listed even if it is empty.
            let is_read =
                reading.has_records(model) || model == REPLICATED_MODEL && !items.is_empty();
            let unread = match (is_read, shape.is_json) {
                (false, false) => BTreeSet::from([name.to_owned()]),
                // It may hold only keys with a TTL, or a form that this binary does not know.
                (false, true) if shape.bytes > EMPTY_FILE_BYTES_MAX => continue,
                _ => BTreeSet::new(),
            };
            reading.unread_files.insert(model.to_owned(), unread);
        }
        for (model, name) in ACCOUNT_FILES {
            if self.files.get(name).is_some_and(|shape| shape.is_json) {
                reading
                    .unread_files
                    .insert(model.to_owned(), BTreeSet::new());
            }
        }
        if let Some(listed) = reading
            .items("documents")
            .filter(|_| !self.collections.is_empty())
        {
            let skipped = self
                .collections
                .iter()
                .filter(|it| !listed.contains_key(*it));
            let skipped = skipped
                .map(|name| format!("documents/{name}.json"))
                .collect();
            reading.unread_files.insert("documents".to_owned(), skipped);
        }
    }
}

impl Aegis {
    /// Adds the survey's facts to the counts. `known_items` names the tables to ask the server for
    /// if their file is not plain JSON.
    pub async fn complete(
        &self,
        reading: &mut Reading,
        survey: &Survey,
        known_items: &BTreeSet<String>,
    ) -> Result<(), Unknown> {
        survey.mark_unread(reading);
        reading.encodings.clone_from(&survey.encodings);
        let Some(Count::Exact(items)) = reading.models.get_mut(REPLICATED_MODEL) else {
            return Ok(());
        };
        for (database, tables) in &survey.databases {
            let mut counted = tables.clone().unwrap_or_default();
            let prefix = format!("{database}/");
            for name in known_items
                .iter()
                .filter(|it| tables.is_none() && it.starts_with(&prefix))
            {
                let rows = self.query_row_count(name).await?;
                counted.extend(rows.map(|rows| (name.clone(), rows)));
            }
            let unread = reading.unread_files.entry(REPLICATED_MODEL.to_owned());
            let is_unread = tables.is_none() && counted.is_empty();
            unread
                .or_default()
                .extend(is_unread.then(|| format!("databases/{database}.json")));
            items.extend(counted);
        }
        Ok(())
    }
}

impl Shape {
    fn of(file: &File) -> Option<Self> {
        let bytes = file.metadata().ok()?.len();
        let (mut head, mut tail) = ([b' '; 16], [b' '; 16]);
        file.read_at(&mut head, 0).ok()?;
        file.read_at(&mut tail, bytes.saturating_sub(16)).ok()?;
        let ends = (head.trim_ascii().first(), tail.trim_ascii().last());
        let is_json = matches!(ends, (Some(b'['), Some(b']')) | (Some(b'{'), Some(b'}')));
        Some(Self { bytes, is_json })
    }
}

/// Whether the server will require a login when it starts on these files. Blocking.
pub fn has_users(data: &DataDir) -> Result<bool, Error> {
    let users = data.inspect(Path::new("users.json"))?;
    Ok(users.is_some_and(|users| users.len() > "{ }\n".len() as u64))
}

/// Returns the names of a directory's `.json` files, without the extension.
fn json_files(data: &DataDir, directory: &str) -> Result<BTreeSet<String>, Error> {
    let directory = Path::new(directory);
    if !data.inspect(directory)?.is_some_and(|it| it.is_dir()) {
        return Ok(BTreeSet::new());
    }
    let stem = |path: &Path| {
        Some(
            path.file_name()?
                .to_str()?
                .strip_suffix(".json")?
                .to_owned(),
        )
    };
    Ok(data
        .list(directory)?
        .iter()
        .filter_map(|it| stem(it))
        .collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn files_tell_deleted_records_from_unreadable_ones() {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("kv_store.json", "[]"),
            ("graph_store.json", "NCZL"),
            ("documents/plain.json", "[]"),
            ("documents/compressed.json", "NCZL"),
            (
                "databases/shop.json",
                r#"{"tables":[{"name":"orders","rows":[{},{}]}]}"#,
            ),
            ("databases/ruined.json", "NCZL"),
            ("vectors.ncb", "NCZL"),
        ] {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let survey = Survey::read(&DataDir::open(directory.path(), None).unwrap()).unwrap();
        assert_eq!(
            survey.databases["shop"],
            Some([("shop/orders".to_owned(), 2)].into())
        );
        assert_eq!(survey.databases["ruined"], None);
        assert_eq!(survey.unclaimed, ["vectors.ncb"]);
        assert_eq!(survey.encodings["documents"], BTreeSet::from(*b"[N"));

        let mut reading = Reading::default();
        for (model, item) in [("keys", "keys"), ("graph", "nodes"), ("documents", "plain")] {
            let count = Count::Exact([(item.to_owned(), 0)].into());
            reading.models.insert(model.to_owned(), count);
        }
        survey.mark_unread(&mut reading);
        let unread = |model: &str| Vec::from_iter(reading.unread_files[model].clone());
        assert!(unread("keys").is_empty());
        assert_eq!(unread("graph"), ["graph_store.json"]);
        assert_eq!(unread("documents"), ["documents/compressed.json"]);
    }
}
