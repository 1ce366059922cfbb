//! The root helper's jobs on the *live* files, which are those in the database's data directory, and on the
//! *store*, the directory that holds their copies.
//!
//! Only `Restore` discards live files, and only `Delete` discards a complete copy. The daemon decides on
//! both. Before a restore, it stops the database and runs `Save` to keep the files that will be replaced.
//!
//! One case changes live files without a `Restore` job. aegis-updates 0.1.0 could leave the files of an
//! interrupted restore in the store (`CopyStore::has_unfinished_restore`). The first job that opens such
//! a store with `Location::store`, even `List`, moves those files into the data directory.

mod location;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use aegis_updates_host_database::{Adapter, CopyStore, aegis, is_missing, wait_for_room};
use aegis_updates_host_os::json_file;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::data::copy::{CopyId, CopyKind};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::other_files::{OtherFiles, entry_of};
use aegis_updates_model::data::trial::Files;
use aegis_updates_node::data::procedure::backup::Due;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) use self::location::Location;
pub(crate) use self::restore::REMOVED_FILE;
use self::restore::{restore, selector};
use super::other_files::{Links, Scope};

/// The file in an unpacked archive that holds all but its data. The prefix keeps it out of every restore.
pub(crate) const ATTACHMENT_FILE: &str = ".aegis-updates-archive.json";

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
    /// Copies files of the running database for a backup, and lists those that are torn.
    CopyLive(CopyId, Due),
    /// Reads the `Attachment` of an unpacked archive.
    ReadAttachment(CopyId),
    /// Lists the models whose live files differ from this copy.
    Changes(CopyId),
    /// Makes live files equal to those in the copy.
    Restore {
        copy: CopyId,
        /// The models to restore. A name of the form `./ENTRY` selects files of a top-level entry instead
        /// (see `selector`). `None` selects everything.
        models: Option<BTreeSet<String>>,
    },
    /// Deletes a copy for good. A missing copy is no error, so the job can be repeated.
    Delete(CopyId),
    /// Removes what an interrupted trial or copy left in the store.
    RemoveScratch,
    /// Lists warnings about the store for the operator, for example that another user can write to it.
    Notes,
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
        let data = location.open(adapter)?;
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
                (Some(scope), Files::Live) => json!(scope.list(&data, Links::Follow)?),
                (Some(scope), Files::Copy(copy)) => {
                    let store = store()?;
                    let saved = data.open_copy(&store.files_of(copy)?.directory)?;
                    json!(scope.list(&saved, Links::Skip)?)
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
            Self::CopyLive(id, due) => json!(match due {
                Due::Everything => store()?.save_live(&data, id)?,
                Due::Files(files) => store()?.renew_live(&data, id, files)?,
                Due::Models(models) => {
                    let mut model_files = adapter.model_files();
                    model_files.retain(|model, _| models.contains(model));
                    let paths = model_files.values().flatten();
                    let entries = BTreeSet::from_iter(paths.map(|it| PathBuf::from(entry_of(it))));
                    store()?.renew_live(&data, id, &Vec::from_iter(entries))?
                }
            }),
            Self::ReadAttachment(copy) => {
                let store = store()?;
                let path = store.files_of(copy)?.directory.join(ATTACHMENT_FILE);
                json_file::read(&path)?.ok_or_else(|| DataError::missing_copy(copy))?
            }
            Self::Changes(copy) => {
                let store = store()?;
                let model_files = adapter.model_files();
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

/// Returns the model that is stored at a path of the data directory, or `OTHER_FILES` if none is.
pub(crate) fn model_of<'a>(model_files: &'a BTreeMap<String, Vec<String>>, path: &Path) -> &'a str {
    let mut models = model_files.iter();
    let model = models.find(|(_, files)| files.iter().any(|file| path.starts_with(file)));
    model.map_or(OTHER_FILES, |(model, _)| model)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::DirBuilderExt;

    use super::*;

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
}
