//! The helper process's jobs on the data directory and its copies.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::data::OTHER_FILES;
use aegis_updates_core::data::copy::{CopyId, CopyKind};
use aegis_updates_core::data::facts::Files;
use aegis_updates_core::data::other_files::{OtherFiles, PATH_PREFIX, entry_of};
use aegis_updates_core::data::unknown::Unknown;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::other_files::Scope;
use crate::adapter::Adapter;
use crate::copies::room::wait_for_room;
use crate::copies::{DataDir, OwnFiles, Store};
use crate::process::launch::{Launch, argument};
use crate::storage::files::{self, io_failure};
use crate::system::session::Owner;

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
    List,
    /// Reads what the adapter needs to know about the live files.
    Survey,
    /// Lists the files that no model explains.
    OtherFiles(Files),
    CheckRoom {
        copies: u64,
    },
    Save {
        id: CopyId,
        kind: CopyKind,
        binary: Option<Digest>,
    },
    /// Lists the models whose live files differ from this copy.
    Changes(CopyId),
    Restore {
        copy: CopyId,
        models: Option<BTreeSet<String>>,
    },
    Delete(CopyId),
    /// Like every change, it also moves the store out of the data directory.
    RemoveScratch,
    Notes,
}

impl Location {
    /// Returns the location for a database that is started with `launch`, if it is known.
    pub fn find(
        adapter: &Adapter,
        configured: Option<&PathBuf>,
        launch: Option<&Launch>,
        helper_dir: &Path,
    ) -> Option<Self> {
        // Another database may give these flags a different meaning.
        let from_arguments = launch
            .filter(|_| matches!(adapter, Adapter::Aegis(_)))
            .and_then(|launch| {
                let directory = argument(&launch.arguments, &["--data-dir", "-d"])?;
                Some(launch.working_dir.join(directory))
            });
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

    pub fn open(&self) -> Result<DataDir, Unknown> {
        let data = DataDir::open(&self.path, self.owner.clone()).map_err(io_failure)?;
        Ok(data.without(self.own_files()))
    }

    pub(super) fn own_files(&self) -> OwnFiles {
        let binaries = self.binaries.iter().map(PathBuf::as_path);
        OwnFiles::new(&self.path, binaries.chain(self.helper_dir.parent()))
    }

    pub(super) fn store(&self, data: &DataDir) -> Result<Store, Unknown> {
        Store::create(data, files::parent(&self.helper_dir)).map_err(io_failure)
    }

    /// Records a removal before it happens, because a repeated restore no longer finds the file. A
    /// full disk must not stop the restore.
    fn note_removal(&self, entry: &Path) {
        let path = self.helper_dir.join(REMOVED_FILE);
        let line = format!(
            "{}\n",
            entry.to_string_lossy().replace(char::is_control, "?")
        );
        let file = File::options().append(true).create(true).open(path);
        let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }
}

impl FileJob {
    /// Whether the job must wait for other jobs on the copies.
    pub(crate) const fn needs_lock(&self) -> bool {
        !matches!(self, Self::Survey | Self::List)
    }

    /// Runs the job, and returns its result as JSON. `is_wanted` tells whether the daemon is still
    /// waiting for it. Blocking.
    pub fn run(
        &self,
        location: &Location,
        adapter: &Adapter,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Value, Unknown> {
        // A database that has never run has no directory.
        if matches!(self, Self::List) && !location.path.exists() {
            return Ok(json!([]));
        }
        let data = location.open()?;
        let store = || location.store(&data);
        let model_files = adapter.model_files();
        let scope = Scope::of(adapter);
        let result = match self {
            Self::Survey => adapter.survey(&data).map(|survey| json!(survey)),
            Self::OtherFiles(files) => {
                let listing = match (&scope, files) {
                    (None, _) => Ok(OtherFiles::new()),
                    (Some(scope), Files::Live) => scope.list(&data, true),
                    (Some(scope), Files::Copy(copy)) => {
                        let store = store()?;
                        store
                            .files_of(copy)
                            .and_then(|it| scope.list(&data.open_copy(&it.directory)?, false))
                    }
                };
                listing.map(|files| json!(files))
            }
            Self::List => {
                let mut listed = Store::open(&location.path).map_err(io_failure)?;
                if listed.unfinished_restore().is_some() {
                    listed = store()?;
                }
                listed.list().map(|copies| json!(copies))
            }
            Self::Notes => store()?.notes().map(|notes| json!(notes)),
            Self::CheckRoom { copies } => {
                return wait_for_room(&data, &store()?, *copies, &is_wanted).map(|()| Value::Null);
            }
            Self::Save { id, kind, binary } => {
                let store = store()?;
                if store.files_of(id).is_err() {
                    wait_for_room(&data, &store, 1, &is_wanted)?;
                }
                let saved = store.save(&data, id, (*kind, *binary), is_wanted);
                saved.map(|()| Value::Null)
            }
            Self::Changes(copy) => {
                let store = store()?;
                let paths = store.files_of(copy).and_then(|it| data.differences(&it));
                let model_of = |path: &PathBuf| model_of(&model_files, path);
                paths.map(|paths| json!(paths.iter().map(model_of).collect::<BTreeSet<_>>()))
            }
            Self::Restore { copy, models } => {
                let is_selected = |path: &Path| {
                    let models = models.as_ref();
                    let entry = format!("{PATH_PREFIX}{}", entry_of(&path.to_string_lossy()));
                    // A model may claim a part of the entry, and that part stays as it is.
                    let is_unexplained = scope.as_ref().is_some_and(|it| it.contains(path));
                    models.is_none_or(|models| {
                        models.contains(model_of(&model_files, path))
                            || is_unexplained && models.contains(&entry)
                    })
                };
                let store = store()?;
                let saved = store.files_of(copy).map_err(io_failure)?;
                let restores = |path: &Path| {
                    if !is_selected(path) {
                        return false;
                    }
                    let kept = fs::symlink_metadata(saved.directory.join(path));
                    let is_directory = || matches!(data.inspect(path), Ok(Some(it)) if it.is_dir());
                    if kept.is_ok_and(|it| it.is_dir() || !is_directory()) {
                        return true;
                    }
                    // A conversion replaces only the files of collections.
                    let removes = !copy.is_converted()
                        || path.components().count() == 2
                            && path.extension().is_some_and(|it| it == "json")
                            && !is_directory();
                    if removes {
                        location.note_removal(path);
                    }
                    removes
                };
                data.restore(&saved, &restores).map(|()| Value::Null)
            }
            Self::Delete(copy) => store()?.delete(copy).map(|()| Value::Null),
            Self::RemoveScratch => store()?.remove_scratch().map(|()| Value::Null),
        };
        result.map_err(io_failure)
    }
}

/// Returns the model that a path in the data directory belongs to.
pub(crate) fn model_of<'a>(model_files: &'a BTreeMap<String, Vec<String>>, path: &Path) -> &'a str {
    let mut models = model_files.iter();
    let model = models.find(|(_, files)| files.iter().any(|file| path.starts_with(file)));
    model.map_or(OTHER_FILES, |(model, _)| model)
}
