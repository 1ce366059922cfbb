//! Defines `Session`, the context in which one step of the data checks runs, such as the rehearsal or the
//! comparison after a start. A session holds the state file's lock, so steps never overlap.
//!
//! `data_host` makes it the `DataHost` of the `node` crate's data procedure. Other modules, such as
//! `counting` and `trial_jobs`, add the methods for their own work.

mod data_host;

use aegis_updates_host_database::aegis::Survey;
use aegis_updates_model::data::error::DataError;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::Protector;
use super::rehearsal::Observations;
use super::site::Site;
use super::state_file::StateGuard;
use crate::helper::Job;
use crate::helper::file_jobs::{FileJob, Location};

/// One step of the data checks.
pub(super) struct Session<'a> {
    pub(super) protector: &'a Protector,
    /// This host's configuration, and its handles to the database and the root helper.
    pub(super) site: &'a Site,
    pub(super) state: StateGuard<'a>,
    /// This step is a rehearsal. The node still serves, so trials and conversions run at a low priority.
    pub(super) is_rehearsal: bool,
    /// This step is a check between planned restarts. Its trials run at a low priority too, and a single
    /// count is not retried.
    pub(super) is_background: bool,
    /// This step is a backup. Its trial runs at a low priority too.
    pub(super) is_backup: bool,
    /// This step is the comparison after a start.
    pub(super) is_comparison: bool,
    /// The comparison can begin early, while the restarted database is still being probed for health. It
    /// then only lists the data files, and counts no record before this time. See `Work::comparison_lead`.
    pub(super) count_not_before: Option<Instant>,
    /// The results and durations of this step's counts and trials.
    pub(super) observations: Observations,
}

impl<'a> Session<'a> {
    /// Waits for the running step to end, and begins a session.
    ///
    /// If systemd has stopped the database outside a plan, the secrets were exported to a separate file. The
    /// session first *adopts* that export: it moves it into the daemon's state.
    pub(crate) async fn begin(protector: &'a Protector) -> Result<Self, DataError> {
        Self::adopting(protector, protector.state_file.lock().await?).await
    }

    /// Like `begin`, but returns `None` while another step is running.
    pub(crate) async fn try_begin(protector: &'a Protector) -> Result<Option<Self>, DataError> {
        match protector.state_file.try_lock().await? {
            Some(state) => Self::adopting(protector, state).await.map(Some),
            None => Ok(None),
        }
    }

    /// Like `begin`, but leaves an export where it is, for a caller that only checks something.
    pub(crate) async fn begin_without_adopting(
        protector: &'a Protector,
    ) -> Result<Self, DataError> {
        Ok(Self::new(protector, protector.state_file.lock().await?))
    }

    async fn adopting(
        protector: &'a Protector,
        mut state: StateGuard<'a>,
    ) -> Result<Self, DataError> {
        Box::pin(protector.secrets.adopt_stop_export(&mut state)).await?;
        Ok(Self::new(protector, state))
    }

    fn new(protector: &'a Protector, state: StateGuard<'a>) -> Self {
        Self {
            protector,
            site: &protector.site,
            state,
            is_rehearsal: false,
            is_background: false,
            is_backup: false,
            is_comparison: false,
            count_not_before: None,
            observations: Observations::default(),
        }
    }

    pub(super) fn known_location(&self) -> Result<Location, DataError> {
        self.state
            .location()
            .ok_or_else(|| DataError::unavailable("the data directory is unknown"))
    }

    /// Has the root helper run a job on the database's data directory.
    pub(super) async fn file_job<T: DeserializeOwned>(&self, job: FileJob) -> Result<T, DataError> {
        let location = self.known_location()?;
        self.site.helper.run(Job::Files(location, job)).await
    }

    /// Has the root helper examine the data files. Returns `None` if there is no known data directory,
    /// or if the adapter does not understand this database's files.
    pub(super) async fn survey(&self) -> Result<Option<Survey>, DataError> {
        match self.state.location() {
            Some(_) if self.site.adapter.surveys_files() => self.file_job(FileJob::Survey).await,
            _ => Ok(None),
        }
    }
}
