//! Lists and deletes this host's copies of the data directory for an operator.

use std::path::PathBuf;
use std::sync::Arc;

use aegis_updates_host_database::Adapter;
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_model::data::error::DataError;

use super::launcher::Helper;
use super::state::State;
use crate::helper::Job;
use crate::helper::file_jobs::{FileJob, Location};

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
    fn location(&self, state: &State) -> Option<Location> {
        let (configured, launch) = (self.data_dir.as_ref(), state.last_launch());
        Location::find(&self.adapter, configured, launch, &self.helper.directory)
    }

    /// Returns the copies, oldest first.
    pub async fn list(&self) -> Result<Vec<CopyInfo>, Error> {
        match self.location(&State::load(&self.helper).await?) {
            Some(location) => Ok(self.helper.list_copies(location, false).await?),
            None => Ok(Vec::new()),
        }
    }

    /// Deletes every copy that is not held or needed, because the node is leaving its cluster.
    pub async fn delete_unheld(&self) -> Result<(), Error> {
        let records = State::load(&self.helper).await?.records;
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

    pub async fn delete(&self, id: CopyId) -> Result<(), Error> {
        let exists = self.list().await?.iter().any(|copy| copy.id == id);
        let state = State::load(&self.helper).await?;
        match self.location(&state).filter(|_| exists) {
            None => Err(Error::NoSuchCopy(id)),
            Some(_) if state.records.needs(&id) => Err(Error::InUse(id)),
            Some(location) => {
                let job = Job::Files(location, FileJob::Delete(id));
                Ok(self.helper.run(job).await?)
            }
        }
    }
}
