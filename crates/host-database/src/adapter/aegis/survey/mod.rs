//! Reads from Aegis's files what its API does not show: the SQL databases other than the default
//! one, unregistered metrics, whether the vault is in use, and which files a binary has skipped.
//! Aegis skips a file that it cannot read, and reports no error.

pub(super) mod database;
pub(crate) mod exit;
pub(crate) mod model_files;
pub(super) mod oversized;
pub(super) mod series;
pub(super) mod settled;
pub(crate) mod sql_digest;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use aegis_updates_host_os::files::Error;
use aegis_updates_model::data::reading::{Items, Reading};
use serde::{Deserialize, Serialize};

use self::database::{DEFAULT_DATABASE, Database};
use self::model_files::ModelFiles;
use self::series::{Outline, RECOMPRESSED, SERIES_FILE};
use self::settled::{Extent, Stored, is_writable};
use super::count::models::{
    CONSENT, DOCUMENTS, GRAPH, KEYS, Model, ROLES, SERIES, SQL, USERS, is_added,
};
use super::count::tables;
use super::{documents, vault};
use crate::copies::DataDir;

const EMPTY_FILE_BYTES_MAX: u64 = 100;
/// The models whose file is not short even if they have no records.
const ACCOUNT_MODELS: [&Model; 3] = [&USERS, &ROLES, &CONSENT];
/// The entries that belong to no stored model, and that the manual describes.
const KNOWN_ENTRIES: [&str; 3] = ["vault", "audit_logs", "staging"];
/// The keys of a file up to this size are listed in a few milliseconds.
const FEW_KEYS_BYTES: u64 = 256 << 10;
/// Ten of Aegis's intervals between saves.
const SAVE_OVERDUE_MS: u64 = 300_000;

/// The default is the survey of a database that has no files.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Survey {
    /// The data files and those of the account models, by model.
    files: BTreeMap<String, Stored<Json>>,
    /// The files of every model, by model.
    #[serde(default)]
    models: BTreeMap<String, ModelFiles>,
    /// The collections that have a file.
    collections: BTreeSet<String>,
    /// The files of the collections that Aegis 0.3 cannot load: too large, or with a damaged header.
    #[serde(default)]
    pub(super) oversized: BTreeSet<String>,
    /// The SQL databases other than the default one.
    pub(super) databases: BTreeMap<String, Stored<Database>>,
    pub(super) series: Option<Stored<Outline>>,
    /// The file of the keys is large, and none of them has a TTL.
    pub(super) has_only_permanent_keys: bool,
    /// The paths that a save needs and that the database's user may not write to.
    read_only: BTreeSet<String>,
    /// When the vault's file was last written, if it holds any secret.
    pub vault_written_unix_ms: Option<u64>,
    /// When a vault without secrets was stored.
    pub vault_emptied_unix_ms: Option<u64>,
    /// The size of the file of the secrets.
    pub vault_bytes: Option<u64>,
    /// The vault's key is stored, so Aegis itself keeps the secrets across a restart.
    pub has_vault_key: bool,
    /// The entries of the data directory that no model claims.
    pub unclaimed: Vec<String>,
    /// The first byte of each model's files and of recompressed blocks.
    encodings: BTreeMap<String, BTreeSet<u8>>,
}

/// What a file looks like from its two ends.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Json {
    Array,
    Object,
}

impl Survey {
    /// `model_files` has the paths of each model. Blocking.
    pub fn read(
        data: &DataDir,
        model_files: &BTreeMap<String, Vec<String>>,
    ) -> Result<Self, Error> {
        let mut survey = Self::default();
        // This file dates the last save. If it were read later, the others could seem to have missed it.
        if let Some(file) = settled::read(data, SERIES_FILE, Extent::Whole, Outline::parse)? {
            survey.add_encoding(SERIES.name, file.first_byte);
            if file.content.as_ref().is_some_and(|it| it.is_recompressed) {
                survey.add_encoding(SERIES.name, RECOMPRESSED[0]);
            }
            survey.series = Some(file);
        }
        let account_files = ACCOUNT_MODELS.map(|it| (it.name, it.file()));
        for (model, name) in data_files().into_iter().chain(account_files) {
            if let Some(file) = settled::read(data, name, Extent::Ends, Json::of)? {
                survey.add_encoding(model, file.first_byte);
                survey.files.insert(model.to_owned(), file);
            }
        }
        survey.collections = json_files(data, DOCUMENTS.file())?;
        let collections = Vec::from_iter(survey.collections.iter().map(|it| collection_file(it)));
        for name in &collections {
            if let Some(file) = settled::read(data, name, Extent::Ends, Json::of)? {
                survey.add_encoding(DOCUMENTS.name, file.first_byte);
                if file.content.is_none() && oversized::may_be_oversized(data, name)? {
                    survey.oversized.insert(name.clone());
                }
            }
        }
        for name in json_files(data, SQL.file())? {
            if name != DEFAULT_DATABASE
                && let Some(file) = Database::read(data, &name)?
            {
                survey.add_encoding(SQL.name, file.first_byte);
                survey.databases.insert(name, file);
            }
        }
        survey.has_only_permanent_keys = survey.files.get(KEYS.name).is_some_and(|file| {
            file.bytes > FEW_KEYS_BYTES
                && file.is_writable
                && file.content.is_some()
                && has_no_ttl(data)
        });
        let saved = collections.into_iter().chain(always_saved());
        survey.read_only = saved.filter(|name| !is_writable(data, name)).collect();
        survey.has_vault_key = data.inspect(Path::new("vault/vault.key"))?.is_some();
        survey.vault_written_unix_ms = vault::written_unix_ms(|path| data.inspect(path))?;
        survey.vault_emptied_unix_ms = vault::emptied_unix_ms(|path| data.inspect(path))?;
        survey.vault_bytes = vault::file_bytes(|path| data.inspect(path))?;
        for (model, paths) in model_files {
            let files = ModelFiles::read(data, paths);
            if is_added(model) {
                for byte in &files.first_bytes {
                    survey.add_encoding(model, *byte);
                }
            }
            survey.models.insert(model.clone(), files);
        }
        let is_claimed = |name: &str| {
            KNOWN_ENTRIES.contains(&name) || model_files.values().flatten().any(|it| it == name)
        };
        let entries = data.list(Path::new(""))?.into_iter();
        let names = entries.map(|path| path.display().to_string());
        survey.unclaimed = names.filter(|name| !is_claimed(name)).collect();
        Ok(survey)
    }

    fn add_encoding(&mut self, model: &str, first_byte: u8) {
        self.encodings
            .entry(model.to_owned())
            .or_default()
            .insert(first_byte);
    }

    /// Returns when the last complete save ended, or 0. A save writes the keys, the collections, the
    /// SQL databases and then the time series, which nothing else writes.
    pub(super) fn saved_unix_ms(&self) -> u64 {
        self.series.as_ref().map_or(0, |it| it.modified_unix_ms)
    }

    /// Whether a save has written its first and its last file since this time.
    pub fn has_saved_since(&self, unix_ms: u64) -> bool {
        self.saved_unix_ms() >= unix_ms
            && self
                .files
                .get(KEYS.name)
                .is_some_and(|it| it.modified_unix_ms >= unix_ms)
    }

    /// Whether the saves of a process with these collections do not reach their end. A save stops at
    /// the first error in the keys or a collection.
    pub(super) fn saves_fail(
        &self,
        collections: Option<&Items>,
        started_unix_ms: u64,
        unix_ms: u64,
    ) -> bool {
        let is_blocked = |name: &String| {
            !documents::is_storable(name) || self.read_only.contains(&collection_file(name))
        };
        let unsaved_ms = unix_ms.saturating_sub(self.saved_unix_ms().max(started_unix_ms));
        always_saved().iter().any(|it| self.read_only.contains(it))
            || self.series.is_some()
                && (unsaved_ms > SAVE_OVERDUE_MS
                    || collections.is_some_and(|it| it.keys().any(is_blocked)))
    }

    /// Whether every change to the graph also changes its file.
    pub fn is_graph_writable(&self) -> bool {
        self.files.get(GRAPH.name).is_some_and(|it| it.is_writable)
    }

    /// Records that the host has looked for a model, and the state of its files.
    pub(super) fn describe_model(&self, model: &str, reading: &mut Reading) {
        let files = self.models.get(model).cloned().unwrap_or_default();
        // An item proves that the files were read. An empty file proves nothing, because Aegis saves
        // one over a file that it cannot read.
        if is_added(model) && reading.items(model).is_some_and(|it| !it.is_empty()) {
            reading.unread_files.entry(model.to_owned()).or_default();
        }
        let state = reading.states.entry(model.to_owned()).or_default();
        state.saves_late = is_added(model) && !files.is_read_only;
        state.filled = files.filled;
    }

    /// Adds the encodings, and the data files and collections that yielded nothing.
    pub(super) fn describe_files(&self, reading: &mut Reading) {
        reading.encodings.clone_from(&self.encodings);
        for (model, name) in data_files() {
            let (Some(items), Some(file)) = (reading.items(model), self.files.get(model)) else {
                continue;
            };
            let is_read = match model == SQL.name {
                // A table is listed even if it is empty.
                true => items
                    .keys()
                    .any(|it| tables::split(it).0 == DEFAULT_DATABASE),
                false => reading.total_with_expiring(model) > Some(0),
            };
            let unread = match (is_read, file.content) {
                (false, None) => Some(name.to_owned()),
                // It may hold only expired keys, or a form that this binary does not know.
                (false, Some(_)) if file.bytes > EMPTY_FILE_BYTES_MAX => continue,
                _ => None,
            };
            reading
                .unread_files
                .entry(model.to_owned())
                .or_default()
                .extend(unread);
        }
        for Model { name, .. } in ACCOUNT_MODELS {
            if self.files.get(*name).is_some_and(|it| it.content.is_some()) {
                reading.unread_files.entry((*name).to_owned()).or_default();
            }
        }
        if let Some(listed) = reading.items(DOCUMENTS.name)
            && !self.collections.is_empty()
        {
            let skipped = self
                .collections
                .iter()
                .filter(|it| !listed.contains_key(*it));
            let skipped = skipped.map(|name| collection_file(name)).collect();
            reading
                .unread_files
                .insert(DOCUMENTS.name.to_owned(), skipped);
        }
    }
}

impl Json {
    fn of(text: &[u8]) -> Option<Self> {
        match text.trim_ascii() {
            [b'[', .., b']'] => Some(Self::Array),
            [b'{', .., b'}'] => Some(Self::Object),
            _ => None,
        }
    }
}

/// Returns the JSON files that are short unless they have records, each after its model.
fn data_files() -> [(&'static str, &'static str); 3] {
    [
        (KEYS.name, KEYS.file()),
        (GRAPH.name, GRAPH.file()),
        (SQL.name, "databases/default.json"),
    ]
}

fn collection_file(name: &str) -> String {
    format!("documents/{name}.json")
}

/// Returns the paths without which no save reaches its end.
fn always_saved() -> [String; 3] {
    [KEYS.file(), SERIES.file(), &format!("{SERIES_FILE}.tmp")].map(str::to_owned)
}

/// Searches the file of the keys, which is much faster than parsing it. A value that resembles a TTL,
/// or a failed read, only costs a listing. Blocking.
fn has_no_ttl(data: &DataDir) -> bool {
    let search = |text: &[u8]| {
        Json::of(text)?;
        let mut ttls = memchr::memmem::find_iter(text, b"\"ttl\":");
        Some(ttls.all(|at| text[at..].starts_with(b"\"ttl\":null")))
    };
    let file = settled::read(data, KEYS.file(), Extent::Whole, search);
    file.ok().flatten().and_then(|it| it.content) == Some(true)
}

/// Whether the server will require a login when it starts on these files. Blocking.
pub(crate) fn has_users(data: &DataDir) -> Result<bool, Error> {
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

    use aegis_updates_model::data::reading::Count;

    use super::*;
    use crate::adapter::aegis::count::models::built_in;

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
                r#"{"tables":[{"name":"orders","rows":[{},{}]}],"schemas":[]}"#,
            ),
            ("databases/ruined.json", "NCZL"),
            ("vectors.ncb", "NCZL"),
            ("widgets.ncb", "NCZL"),
        ] {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let files = built_in().map(|(name, it)| (name.clone(), it.files.clone()));
        let data = DataDir::open(directory.path(), None).unwrap();
        let survey = Survey::read(&data, &files.collect()).unwrap();
        assert_eq!(
            survey.databases["shop"].content.as_ref().unwrap().rows["orders"],
            2
        );
        assert!(survey.databases["ruined"].content.is_none());
        assert_eq!(survey.unclaimed, ["widgets.ncb"]);
        assert_eq!(survey.encodings["documents"], BTreeSet::from(*b"[N"));

        let mut reading = Reading::default();
        for (model, item) in [("keys", "keys"), ("graph", "nodes"), ("documents", "plain")] {
            let count = Count::Exact([(item.to_owned(), 0)].into());
            reading.models.insert(model.to_owned(), count);
        }
        survey.describe_files(&mut reading);
        let unread = |model: &str| Vec::from_iter(reading.unread_files[model].clone());
        assert!(unread("keys").is_empty());
        assert_eq!(unread("graph"), ["graph_store.json"]);
        assert_eq!(unread("documents"), ["documents/compressed.json"]);
    }
}
