//! The root helper's jobs on the database's data directory and on its saved copies.
//!
//! | Term | Meaning |
//! |---|---|
//! | Live files | The files in the data directory |
//! | Store | The directory that holds the copies |
//! | Model | A kind of data, such as `sql`. Each model *claims* the paths in which it is stored |
//! | Entry | A top-level file or directory of the data directory |
//! | Trial | A test run of database binaries on a scratch copy, which is also kept in the store |
//! | Adapter | The code that knows one database product, such as Aegis, and the layout of its files |
//! | Converted copy | An export of one model's collections, in a form that an older binary reads |
//!
//! Only `Restore` discards live files, and only `Delete` discards a complete copy. The daemon decides on
//! both. Before a restore, it stops the database and runs `Save` to keep the files that will be replaced.
//! A restore fails before its first change if the copy is missing. It never changes the copy, so it can
//! be repeated after a crash.
//!
//! One case changes live files without a `Restore` job. aegis-updates 0.1.0 could leave the files of an
//! interrupted restore in the store (`CopyStore::has_unfinished_restore`). The first job that opens such
//! a store with `Location::store`, even `List`, moves those files into the data directory.
//!
//! A restore changes only the paths that the job selects and that differ from the copy. It may make these
//! kinds of change (`RestoreChange`):
//!
//! | Change | From a copy of the whole directory | From a converted copy |
//! |---|---|---|
//! | Write a file | Yes | Yes |
//! | Remove a file that the copy lacks | Yes | Only a collection's file |
//! | Remove a directory that the copy lacks | Yes | No |
//!
//! If a path in the copy cannot be read, the restore fails. Treating that path as missing would delete
//! its live file.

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

/// The file in the helper's directory that lists the paths which restores have removed. The paths stay
/// listed until they have been reported to the operator as part of a plan's result.
pub(crate) const REMOVED_FILE: &str = "removed";

/// The data directory, and the user whose rights apply to it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Location {
    pub path: PathBuf,
    pub owner: Option<Owner>,
    /// The helper's working files are kept here. Its parent is the daemon's own directory,
    /// `node.data_dir`.
    #[serde(default)]
    pub helper_dir: PathBuf,
    /// The paths at which the daemon installs the database's binary.
    #[serde(default)]
    pub binaries: Vec<PathBuf>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum FileJob {
    /// Lists the copies.
    List,
    /// Reads what the adapter needs from the live files in order to count the records, such as the names
    /// of the collections.
    Survey,
    /// Finds out whether Aegis has completed a save since this Unix time, in milliseconds.
    HasSavedSince(u64),
    /// Describes the files of Aegis's models: when each was written, and whether it is empty or cut off.
    ModelFiles,
    /// Computes a digest of Aegis's SQL files. If it is unchanged later, this node has had no SQL write
    /// to replicate to its peers in between.
    SqlDigest,
    /// Lists the files that no model claims, among the live files or in a copy.
    OtherFiles(Files),
    /// Fails unless this many copies fit on the disk.
    CheckRoom { copies: u64 },
    /// Saves the live files as a new copy. An existing copy with this ID is never overwritten.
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
        /// The models to restore. A name of the form `./ENTRY` selects files of that entry instead (see
        /// `selector`). `None` selects everything.
        models: Option<BTreeSet<String>>,
    },
    /// Deletes a copy for good. A missing copy is no error, so the job can be repeated.
    Delete(CopyId),
    /// Removes what an interrupted trial or copy left in the store.
    RemoveScratch,
    /// Lists warnings about the store for the operator, for example that another user can write to it.
    Notes,
}

impl Location {
    /// Returns the location of a database that is started with `launch`. The directory is Aegis's
    /// `--data-dir` argument, or else the `configured` one. Returns `None` if there is neither.
    pub(crate) fn find(
        adapter: &Adapter,
        configured: Option<&PathBuf>,
        launch: Option<&Launch>,
        helper_dir: &Path,
    ) -> Option<Self> {
        // Only Aegis's arguments are parsed, because another database may give `--data-dir` another
        // meaning.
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

    /// Returns the location of a directory that holds no data yet, and so has no copies.
    pub(crate) fn bare(path: PathBuf, launch: &Launch) -> Self {
        Self {
            path,
            owner: launch.owner.clone(),
            helper_dir: PathBuf::new(),
            binaries: Vec::new(),
        }
    }

    /// Opens the live data. Any files of aegis-updates in it are left out, so no job copies or removes
    /// them.
    pub(crate) fn open(&self) -> Result<DataDir, DataError> {
        let data = DataDir::open(&self.path, self.owner.clone())?;
        Ok(data.without(self.own_files()))
    }

    pub(super) fn own_files(&self) -> OwnFiles {
        let binaries = self.binaries.iter().map(PathBuf::as_path);
        OwnFiles::new(&self.path, binaries.chain(self.helper_dir.parent()))
    }

    /// Opens the store for changes. This has two side effects: a store that is inside the data directory
    /// is moved out of it if possible, and a restore that aegis-updates 0.1.0 left unfinished is
    /// finished.
    pub(super) fn store(&self, data: &DataDir) -> Result<CopyStore, DataError> {
        Ok(CopyStore::create(data, files::parent(&self.helper_dir))?)
    }

    /// Appends `entry` to `REMOVED_FILE`. This runs before the removal, because a restore that is
    /// repeated after a crash no longer finds the file. Errors are ignored, so that a full disk does not
    /// stop the restore.
    fn note_removal(&self, entry: &Path) {
        let path = self.helper_dir.join(REMOVED_FILE);
        let line = entry.to_string_lossy().replace(char::is_control, "?") + "\n";
        let file = File::options().append(true).create(true).open(path);
        let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }
}

impl FileJob {
    /// Whether the job must take the lock that lets only one job at a time use the store.
    ///
    /// A trial can keep that lock for minutes, so `List` takes it only if it may have to finish a restore
    /// that aegis-updates 0.1.0 left unfinished. Checking for that without the lock is safe, because no
    /// current job leaves such a restore.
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

    /// Runs the job, and returns its result as JSON. `is_wanted` returns false once the daemon has
    /// stopped waiting for the result, so that a slow job can give up. Blocking.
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
                // If the job is repeated, its copy already exists and needs no more disk space. A lookup
                // that wrongly misses the copy is harmless, because `save` never overwrites one.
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

/// Returns a predicate for the paths that a `FileJob::Restore` restores. Each name in `models` selects
/// paths in one of three ways:
///
/// - A model's name selects the paths that the model claims.
/// - `other-files`, which an operator passes, selects every path that no model claims.
/// - `./ENTRY`, which the daemon's data checks pass, selects the paths of that entry that are in `Scope`.
///   `Scope` is the set of files whose content the checks examine because no record count covers them.
///   The checks thus restore only files that they have examined.
///
/// `Scope` mostly equals the unclaimed paths. It leaves out temporary files and the entries `vault`,
/// `audit_logs`, `staging` and `tmp`, so `./ENTRY` never selects those. It includes `timeseries/cold`,
/// the directory of old time-series points, although the `timeseries` model claims that path. Both
/// `./timeseries` and the model's name therefore select it. It must be restored with its model, because
/// Aegis moves points between that directory and the rest of the model's files.
fn selector(adapter: &Adapter, models: Option<&BTreeSet<String>>) -> impl Fn(&Path) -> bool {
    let (model_files, scope) = (adapter.model_files(), Scope::of(adapter));
    move |path: &Path| {
        let Some(models) = models else { return true };
        let entry = format!("{PATH_PREFIX}{}", entry_of(&path.to_string_lossy()));
        // `./ENTRY` selects only the entry's paths that are in `Scope`, which are called unexplained
        // here.
        let is_unexplained = scope.as_ref().is_some_and(|it| it.contains(path));
        models.contains(model_of(&model_files, path)) || (is_unexplained && models.contains(&entry))
    }
}

/// Restores each selected path that differs from the copy, as far as `is_allowed` permits, and records
/// the removals.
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

/// Whether a restore from `copy` may make this change to a selected path. A converted copy holds only
/// collections, each in `MODEL/NAME.json`, so any other path that it lacks must not be removed.
///
/// A collection's file that the converted copy lacks may be removed, because the copy holds every
/// collection: `conversion::export`, which writes it, also includes the files that the database could not
/// read.
fn is_allowed(copy: &CopyId, path: &Path, change: RestoreChange) -> bool {
    let is_json = path.extension().is_some_and(|it| it == "json");
    let names_collection = is_json && path.components().count() == 2;
    match change {
        RestoreChange::Write => true,
        RestoreChange::RemoveFile => !copy.is_converted() || names_collection,
        RestoreChange::RemoveDirectory => !copy.is_converted(),
    }
}

/// Returns the model that claims a path in the data directory, or `OTHER_FILES` if none does.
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
