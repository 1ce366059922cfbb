//! The helper process's jobs on the data directory and its copies.

use std::collections::{BTreeMap, BTreeSet};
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
use crate::binary::free_space;
use crate::copies::{DataDir, Store};
use crate::process::launch::{Launch, argument};
use crate::storage::files::io_failure;
use crate::system::session::Owner;

/// Left free for the live database's own writes.
const RESERVE_BYTES: u64 = 64 << 20;

/// The data directory, and the user whose rights apply to it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Location {
    pub path: PathBuf,
    pub owner: Option<Owner>,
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
    RemoveScratch,
}

impl Location {
    /// Returns the location for a database that is started with `launch`, if it is known.
    pub fn find(
        adapter: &Adapter,
        configured: Option<&PathBuf>,
        launch: Option<&Launch>,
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
        })
    }

    pub fn open(&self) -> Result<DataDir, Unknown> {
        DataDir::open(&self.path, self.owner.clone()).map_err(io_failure)
    }
}

impl FileJob {
    /// Whether the job must wait for other jobs on the copies.
    pub(crate) const fn needs_lock(&self) -> bool {
        !matches!(self, Self::Survey)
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
        let store = || Store::create(&data).map_err(io_failure);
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
                            .and_then(|it| scope.list(&DataDir::open_copy(&it.directory)?, false))
                    }
                };
                listing.map(|files| json!(files))
            }
            Self::List => store()?.list().map(|copies| json!(copies)),
            Self::CheckRoom { copies } => {
                return check_room(&data, &store()?, *copies).map(|()| Value::Null);
            }
            Self::Save { id, kind, binary } => {
                let store = store()?;
                if store.files_of(id).is_err() {
                    check_room(&data, &store, 1)?;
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
                let restores = |path: &Path| {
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
                let restored = store
                    .files_of(copy)
                    .and_then(|it| data.restore(&it, &restores));
                restored.map(|()| Value::Null)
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

/// Fails unless this many copies of the live data fit.
///
/// A reflink counts at its full size. It shares blocks only until the database rewrites the file,
/// which Aegis does at every start.
pub fn check_room(data: &DataDir, store: &Store, copies: u64) -> Result<(), Unknown> {
    check_room_with(data, store, copies, 0)
}

/// Fails unless they fit together with another file of `extra_bytes`.
pub(crate) fn check_room_with(
    data: &DataDir,
    store: &Store,
    copies: u64,
    extra_bytes: u64,
) -> Result<(), Unknown> {
    store.remove_scratch().map_err(io_failure)?;
    let bytes = data.disk_usage().map_err(io_failure)?;
    let needed_bytes = bytes
        .saturating_mul(copies)
        .saturating_add(RESERVE_BYTES + extra_bytes);
    let free = free_space(data.path()).map_err(|error| Unknown::failed(error.to_string()))?;
    if free.bytes >= needed_bytes {
        return Ok(());
    }
    Err(Unknown::NoRoom {
        needed_bytes,
        free_bytes: free.bytes,
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    #[ignore = "needs root and mkfs.xfs: cargo xtask test --real"]
    fn reflink_copy_needs_its_full_size() {
        let directory = tempfile::tempdir().unwrap();
        let shell = |script: &str| {
            let mut command = Command::new("sh");
            command.args(["-ec", script]).current_dir(&directory);
            assert!(command.status().unwrap().success(), "{script}");
        };
        shell(
            "truncate -s 320M disk; mkfs.xfs -q -m reflink=1 disk; mkdir data
             mount -o loop disk data; fallocate -l 100M data/keys",
        );
        let data = DataDir::open(&directory.path().join("data"), None).unwrap();
        let store = Store::create(&data).unwrap();
        let results = [0, 1].map(|copies| check_room(&data, &store, copies));
        shell("umount --lazy data");
        assert!(
            matches!(results, [Ok(()), Err(Unknown::NoRoom { .. })]),
            "{results:?}"
        );
    }
}
