//! Tells a job of the root helper where the database's files are, and opens them and the store of their copies.

use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_database::{Adapter, CopyStore, DataDir, OwnFiles};
use aegis_updates_host_os::{Launch, Owner, files};
use aegis_updates_model::data::error::DataError;
use serde::{Deserialize, Serialize};

use crate::helper::audit_log;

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
        let from_arguments = match (adapter, launch) {
            (Adapter::Aegis(_), Some(launch)) => {
                let data_dir = CommandLine::of(launch).data_dir;
                data_dir.map(|it| launch.working_dir.join(it))
            }
            _ => None,
        };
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

    /// Opens the live data. The audit log and any files of aegis-updates in it are left out, so no job
    /// saves, restores or removes them.
    pub(crate) fn open(&self, adapter: &Adapter) -> Result<DataDir, DataError> {
        let data = DataDir::open(&self.path, self.owner.clone())?;
        Ok(data.without(self.own_files(adapter)))
    }

    pub(in crate::helper) fn own_files(&self, adapter: &Adapter) -> OwnFiles {
        let binaries = self.binaries.iter().map(PathBuf::as_path);
        let log = audit_log::entry(adapter).map(|it| self.path.join(it));
        let others = self.helper_dir.parent().into_iter().chain(log.as_deref());
        OwnFiles::new(&self.path, binaries.chain(others))
    }

    /// Opens the store for changes. This has two side effects: a store that is inside the data directory
    /// is moved out of it if possible, and a restore that aegis-updates 0.1.0 left unfinished is
    /// finished.
    pub(crate) fn store(&self, data: &DataDir) -> Result<CopyStore, DataError> {
        Ok(CopyStore::create(data, files::parent(&self.helper_dir))?)
    }
}
