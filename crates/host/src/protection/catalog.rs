//! Lists and deletes this host's copies of the data directory, at an operator's request or when the node
//! leaves its cluster.
//!
//! The host makes a *copy* while the database is stopped for a restart, so that a rollback can restore
//! the files. Only the root helper, a privileged process that the daemon starts, can delete one.

use std::path::PathBuf;
use std::sync::Arc;

use aegis_updates_host_database::Adapter;
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_model::data::error::DataError;

use super::launcher::Helper;
use super::state::State;
use crate::helper::Job;
use crate::helper::file_jobs::{FileJob, Location};

/// The copies of one node.
pub struct Catalog {
    pub adapter: Arc<Adapter>,
    pub helper: Helper,
    /// The configured data directory.
    pub data_dir: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("there is no copy {0}")]
    NoSuchCopy(CopyId),
    #[error("the node is not verified since its last restart, and may still need copy {0}")]
    InUse(CopyId),
    #[error(transparent)]
    Failed(#[from] DataError),
}

impl Catalog {
    /// Returns the data directory, near which the copies are stored. It is `None` if neither the
    /// configuration nor the database's last known arguments name one.
    fn location(&self, state: &State) -> Option<Location> {
        Location::find(
            &self.adapter,
            self.data_dir.as_ref(),
            state.last_launch(),
            &self.helper.directory,
        )
    }

    /// Returns the copies, oldest first.
    pub async fn list(&self) -> Result<Vec<CopyInfo>, Error> {
        match self.location(&State::load(&self.helper).await?) {
            Some(location) => {
                // With `false`, the root helper confirms an empty list, because the daemon's sandbox may
                // hide the copies.
                let is_known_empty = false;
                Ok(self.helper.list_copies(location, is_known_empty).await?)
            }
            None => Ok(Vec::new()),
        }
    }

    /// Deletes the copies when the node leaves its cluster. It keeps those that an unfinished restart
    /// needs, and the *held* ones. A copy is held, and does not expire, if it may contain data that the
    /// node has lost, or if a rollback may have to restore it.
    pub async fn delete_unheld(&self) -> Result<(), Error> {
        let records = State::load(&self.helper).await?.records;
        // `records` is the stored state of the data checks. If it shows that this installation of
        // aegis-updates has made no copy, any copies belong to an earlier installation. Keep them, because
        // it is unknown whether they were held.
        if !records.has_made_copies() {
            return Ok(());
        }
        for copy in self.list().await? {
            if !records.is_held(&copy) && !records.needs(&copy.id) {
                self.delete(copy.id).await?;
            }
        }
        Ok(())
    }

    /// Deletes one copy, even a held one. Refuses if the restart in progress may still restore it.
    pub async fn delete(&self, id: CopyId) -> Result<(), Error> {
        let exists = self.list().await?.iter().any(|copy| copy.id == id);
        let state = State::load(&self.helper).await?;
        let location = match self.location(&state) {
            Some(location) if exists => location,
            _ => return Err(Error::NoSuchCopy(id)),
        };
        if state.records.needs(&id) {
            return Err(Error::InUse(id));
        }
        let job = Job::Files(location, FileJob::Delete(id));
        Ok(self.helper.run(job).await?)
    }
}
