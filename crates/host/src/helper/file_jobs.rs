//! The helper process's jobs on the data directory and its copies.
//!
//! Only `Restore` discards live files, and only `Delete` discards a complete copy. The daemon decides
//! on both, and stops the database before a restore. A restore fails before its first change if the
//! copy is missing. It never changes the copy, so it can be repeated after a crash. It saves
//! nothing itself: the `node` crate's `data::procedure` runs `Save` first, to keep the files that it replaces.
//!
//! There is one exception. If the store has an unfinished restore (`CopyStore::has_unfinished_restore`), the first job
//! that calls `Location::store`, even `List`, moves the remaining files into the data directory.
//!
//! A restore changes only the selected paths that differ from the copy:
//!
//! | `Change` | From a copy of the whole directory | From a converted model |
//! |---|---|---|
//! | `Write` | Made | Made |
//! | `RemoveFile` | Made | Made only for a collection's file |
//! | `RemoveDirectory` | Made | Never made |
//!
//! An entry of the copy that cannot be read fails the restore. It never counts as missing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_database::{
    Adapter, CopyStore, DataDir, OwnFiles, RestoreChange, aegis, is_missing, wait_for_room,
};
use aegis_updates_host_os::{Launch, Owner, files};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::data::copy::{CopyId, CopyKind};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::other_files::{OtherFiles, PATH_PREFIX, entry_of};
use aegis_updates_model::data::trial::Files;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::other_files::Scope;

/// In the helper's directory, the paths that restores have removed and no plan has reported yet.
pub(crate) const REMOVED_FILE: &str = "removed";

/// The data directory, and the user whose rights apply to it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Location {
    pub path: PathBuf,
    pub owner: Option<Owner>,
    /// The helper's directory, which is directly in `node.data_dir`.
    #[serde(default)]
    pub helper_dir: PathBuf,
    /// The paths at which the daemon installs the database.
    #[serde(default)]
    pub binaries: Vec<PathBuf>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum FileJob {
    /// Lists the copies.
    List,
    /// Reads what the adapter needs to know about the live files.
    Survey,
    /// Finds out whether Aegis has completed a save since this Unix time, in milliseconds.
    HasSavedSince(u64),
    /// Describes the files of Aegis's models: when each was written, and whether it is torn.
    ModelFiles,
    /// Digests the files of Aegis's SQL databases.
    SqlDigest,
    /// Lists the files that no model explains.
    OtherFiles(Files),
    /// Fails unless this many copies fit on the disk.
    CheckRoom { copies: u64 },
    /// Copies the live data. An existing copy with this ID is never overwritten.
    Save {
        id: CopyId,
        kind: CopyKind,
        binary: Option<Digest>,
    },
    /// Lists the models whose live files differ from this copy.
    Changes(CopyId),
    /// Makes live files equal to those in the copy.
    Restore {
        copy: CopyId,
        /// Names of models, or `./ENTRY` for files that no model explains. `None` selects everything.
        models: Option<BTreeSet<String>>,
    },
    /// Deletes a copy for good. A missing copy is no error, so the job can be repeated.
    Delete(CopyId),
    /// Removes what an interrupted trial or copy left in the store.
    RemoveScratch,
    /// Lists what an operator should know about the store.
    Notes,
}

impl Location {
    /// Returns the location for a database that is started with `launch`, if it is known.
    pub(crate) fn find(
        adapter: &Adapter,
        configured: Option<&PathBuf>,
        launch: Option<&Launch>,
        helper_dir: &Path,
    ) -> Option<Self> {
        // Another database may give these flags a different meaning.
        let from_arguments = launch
            .filter(|_| matches!(adapter, Adapter::Aegis(_)))
            .and_then(|launch| Some(launch.working_dir.join(CommandLine::of(launch).data_dir?)));
        Some(Self {
            path: from_arguments.or(configured.cloned())?,
            owner: launch.and_then(|launch| launch.owner.clone()),
            helper_dir: helper_dir.to_owned(),
            binaries: Vec::new(),
        })
    }

    /// Returns a directory that holds no data yet, and so has no copies.
    pub(crate) fn bare(path: PathBuf, launch: &Launch) -> Self {
        Self {
            path,
            owner: launch.owner.clone(),
            helper_dir: PathBuf::new(),
            binaries: Vec::new(),
        }
    }

    /// Opens the live data. This tool's own files are hidden, so no job copies or removes them.
    pub(crate) fn open(&self) -> Result<DataDir, DataError> {
        let data = DataDir::open(&self.path, self.owner.clone())?;
        Ok(data.without(self.own_files()))
    }

    pub(super) fn own_files(&self) -> OwnFiles {
        let binaries = self.binaries.iter().map(PathBuf::as_path);
        OwnFiles::new(&self.path, binaries.chain(self.helper_dir.parent()))
    }

    /// Opens the store of copies for changes. This moves it out of the data directory if possible, and
    /// finishes its unfinished restore, if it has one.
    pub(super) fn store(&self, data: &DataDir) -> Result<CopyStore, DataError> {
        Ok(CopyStore::create(data, files::parent(&self.helper_dir))?)
    }

    /// Records a removal before it happens, because a repeated restore no longer finds the file. A
    /// full disk must not stop the restore.
    fn note_removal(&self, entry: &Path) {
        let path = self.helper_dir.join(REMOVED_FILE);
        let line = entry.to_string_lossy().replace(char::is_control, "?") + "\n";
        let file = File::options().append(true).create(true).open(path);
        let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }
}

impl FileJob {
    /// Whether the job must wait for other jobs on the copies.
    ///
    /// `List` waits only if it may have a restore to finish, because a trial can keep the lock for minutes.
    /// No job starts that kind of restore, so none appears after the check.
    pub(crate) fn needs_lock(&self, data_dir: &Path) -> bool {
        match self {
            Self::Survey | Self::HasSavedSince(_) | Self::ModelFiles | Self::SqlDigest => false,
            Self::List => match CopyStore::open(data_dir) {
                Ok(store) => store.has_unfinished_restore(),
                // A store that cannot be read may have such a restore.
                Err(_) => !is_missing(data_dir),
            },
            // Every other job may open the store for changes.
            _ => true,
        }
    }

    /// Runs the job, and returns its result as JSON. `is_wanted` tells whether the daemon is still
    /// waiting for it. Blocking.
    pub(crate) fn run(
        &self,
        location: &Location,
        adapter: &Adapter,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Value, DataError> {
        // A database that has never run has no directory.
        if matches!(self, Self::List) && is_missing(&location.path) {
            return Ok(json!([]));
        }
        let data = location.open()?;
        let store = || location.store(&data);
        Ok(match self {
            Self::List => {
                let mut listed = CopyStore::open(&location.path)?;
                if listed.has_unfinished_restore() {
                    // Opening the store for changes finishes that restore.
                    listed = store()?;
                }
                json!(listed.list()?)
            }
            Self::Survey => json!(adapter.survey(&data)?),
            Self::HasSavedSince(unix_ms) => {
                json!(aegis::has_saved_since(*unix_ms, |path| data.inspect(path))?)
            }
            Self::ModelFiles => json!(aegis::model_files(&data, &adapter.added_model_files())?),
            Self::SqlDigest => json!(aegis::sql_digest(&data)?),
            Self::OtherFiles(files) => match (Scope::of(adapter), files) {
                (None, _) => json!(OtherFiles::new()),
                (Some(scope), Files::Live) => json!(scope.list(&data, true)?),
                (Some(scope), Files::Copy(copy)) => {
                    let store = store()?;
                    let saved = data.open_copy(&store.files_of(copy)?.directory)?;
                    json!(scope.list(&saved, false)?)
                }
            },
            Self::CheckRoom { copies } => {
                json!(wait_for_room(&data, &store()?, *copies, &is_wanted)?)
            }
            Self::Save { id, kind, binary } => {
                let store = store()?;
                // A repeated job finds its copy, and needs no more room. After any error here,
                // `save` still looks for the copy itself, and never overwrites it.
                if store.files_of(id).is_err() {
                    wait_for_room(&data, &store, 1, &is_wanted)?;
                }
                json!(store.save(&data, id, (*kind, *binary), is_wanted)?)
            }
            Self::Changes(copy) => {
                let (store, model_files) = (store()?, adapter.model_files());
                let paths = data.differences(&store.files_of(copy)?)?;
                let models = paths.iter().map(|path| model_of(&model_files, path));
                json!(BTreeSet::from_iter(models))
            }
            Self::Restore { copy, models } => {
                let is_selected = selector(adapter, models.as_ref());
                json!(restore(location, &data, copy, is_selected)?)
            }
            Self::Delete(copy) => json!(store()?.delete(copy)?),
            Self::RemoveScratch => json!(store()?.remove_scratch()?),
            Self::Notes => json!(store()?.notes()?),
        })
    }
}

/// Returns a test for whether a path belongs to the `models` of a `FileJob::Restore`.
///
/// | Selection | Paths | `vault`, `audit_logs`, `staging`, `tmp` | `timeseries/cold` |
/// |---|---|---|---|
/// | `None` | All | Yes | Yes |
/// | A model | Those that it claims | No | With `timeseries` |
/// | `other-files` | Those that no model claims | Yes | No |
/// | `./ENTRY` | Those of the entry that are in `Scope` | No | With `./timeseries` |
///
/// An operator selects `other-files`, which also holds the models that claim no files. The `node` crate's rule
/// selects `./ENTRY`, and so restores only what it has judged. It judges the cold tier because no count
/// covers it. That tier still returns with its model, because Aegis moves points between the two.
fn selector(adapter: &Adapter, models: Option<&BTreeSet<String>>) -> impl Fn(&Path) -> bool {
    let (model_files, scope) = (adapter.model_files(), Scope::of(adapter));
    move |path: &Path| {
        let Some(models) = models else { return true };
        let entry = format!("{PATH_PREFIX}{}", entry_of(&path.to_string_lossy()));
        // A model may claim a part of the entry, and that part stays as it is.
        let is_unexplained = scope.as_ref().is_some_and(|it| it.contains(path));
        models.contains(model_of(&model_files, path)) || (is_unexplained && models.contains(&entry))
    }
}

/// Applies the table at the top of this file to each path that differs from the copy.
fn restore(
    location: &Location,
    data: &DataDir,
    copy: &CopyId,
    is_selected: impl Fn(&Path) -> bool,
) -> Result<(), DataError> {
    // `saved` is reached through the store's handle, which must stay open.
    let store = location.store(data)?;
    let saved = store.files_of(copy)?;
    let may_change = |path: &Path, change: RestoreChange| {
        let is_made = is_selected(path) && is_allowed(copy, path, change);
        if is_made && change != RestoreChange::Write {
            location.note_removal(path);
        }
        is_made
    };
    Ok(data.restore(&saved, &may_change)?)
}

/// Whether `copy` justifies this change to a selected path. A converted copy is an export of collections,
/// each in `MODEL/NAME.json`, so the absence of anything else from it is no reason to remove that.
///
/// Removing a `NAME.json` is safe only because `conversion::export` also copies the files that the
/// database has not read. Otherwise, the restore would delete an unreadable collection.
fn is_allowed(copy: &CopyId, path: &Path, change: RestoreChange) -> bool {
    let is_json = path.extension().is_some_and(|it| it == "json");
    let names_collection = is_json && path.components().count() == 2;
    match change {
        RestoreChange::Write => true,
        RestoreChange::RemoveFile => !copy.is_converted() || names_collection,
        RestoreChange::RemoveDirectory => !copy.is_converted(),
    }
}

/// Returns the model that a path in the data directory belongs to.
pub(crate) fn model_of<'a>(model_files: &'a BTreeMap<String, Vec<String>>, path: &Path) -> &'a str {
    let mut models = model_files.iter();
    let model = models.find(|(_, files)| files.iter().any(|file| path.starts_with(file)));
    model.map_or(OTHER_FILES, |(model, _)| model)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::DirBuilderExt;

    use aegis_updates_host_database::RejoinEvidence;
    use aegis_updates_host_database::aegis::{Aegis, AegisSettings};

    use super::*;

    #[tokio::test]
    async fn restore_selects_paths_by_model_or_by_entry() {
        let settings = AegisSettings {
            address: "127.0.0.1:0".to_owned(),
            node_id: "db1".to_owned(),
            advertised: None,
            timeout: std::time::Duration::from_secs(1),
            ca_file: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::Peers,
        };
        let adapter = Adapter::Aegis(Aegis::new(settings, None).unwrap());
        let all = "timeseries/hot timeseries/cold/1 oplog/1 oplog/2.tmp vault/key";
        for (name, expected) in [
            (None, all),
            (Some("timeseries"), "timeseries/hot timeseries/cold/1"),
            (Some(OTHER_FILES), "oplog/1 oplog/2.tmp vault/key"),
            (Some("./oplog"), "oplog/1"),
            (Some("./timeseries"), "timeseries/cold/1"),
            (Some("./vault"), ""),
        ] {
            let models = name.map(|it| BTreeSet::from([it.to_owned()]));
            let is_selected = selector(&adapter, models.as_ref());
            let selected = Vec::from_iter(all.split(' ').filter(|it| is_selected(Path::new(it))));
            assert_eq!(selected.join(" "), expected, "{name:?}");
        }
    }

    #[test]
    fn list_takes_the_lock_only_to_finish_a_restore() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        assert!(!FileJob::List.needs_lock(&data_dir));
        let mut private = std::fs::DirBuilder::new();
        private.recursive(true).mode(0o700);
        let store = data_dir.join(".aegis-updates");
        private.create(&store).unwrap();
        assert!(!FileJob::List.needs_lock(&data_dir));
        private.create(store.join("going-back")).unwrap();
        assert!(FileJob::List.needs_lock(&data_dir));
        assert!(!FileJob::Survey.needs_lock(&data_dir));
    }

    #[test]
    fn restore_of_a_converted_copy_removes_only_collections() {
        let whole: CopyId = "c-1".parse().unwrap();
        let converted = CopyId::converted(1);
        for (path, change, expected) in [
            ("docs/a.json", RestoreChange::Write, true),
            ("docs/a.json", RestoreChange::RemoveFile, true),
            ("docs/a.json", RestoreChange::RemoveDirectory, false),
            ("docs/a.txt", RestoreChange::RemoveFile, false),
            ("docs/old/a.json", RestoreChange::RemoveFile, false),
        ] {
            assert!(is_allowed(&whole, Path::new(path), change));
            let actual = is_allowed(&converted, Path::new(path), change);
            assert_eq!(actual, expected, "{path} {change:?}");
        }
    }
}
