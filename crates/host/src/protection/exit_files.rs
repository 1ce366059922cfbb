//! Reads from the database's files how a run has ended: with a complete save, or with a torn file.
//!
//! Time matters here, because clients are waiting or the next process is about to overwrite the files.
//! The daemon therefore reads them itself, and uses the root helper only if its sandbox hides them.

use std::ops::Range;
use std::sync::Mutex;

use aegis_updates_host_database::{Adapter, DataDir, aegis};
use aegis_updates_host_os::{MutexExt as _, run_blocking};
use aegis_updates_model::data::{DataError, ExitFiles, ModelFile};

use super::live_files::inspector;
use super::session::Session;
use crate::helper::file_jobs::{FileJob, Location};

/// The files as they were right after the last exit. A process manager can start the next process
/// before the host has asked it what runs.
#[derive(Default)]
pub(super) struct FilesAtExit(Mutex<Vec<ModelFile>>);

impl FilesAtExit {
    pub(super) async fn record(&self, adapter: &Adapter, location: Location) {
        let files = read_directly(adapter, location).await;
        *self.0.locked() = files.unwrap_or_default();
    }
}

/// Returns `None` if the daemon cannot read the files.
async fn read_directly(adapter: &Adapter, location: Location) -> Option<Vec<ModelFile>> {
    let added = adapter.added_model_files();
    run_blocking(move || {
        // A directory that the sandbox hides can look empty.
        inspector(&location.path).ok().map(drop)?;
        let data = DataDir::open_to_read(&location.path, location.owner).ok()?;
        aegis::model_files(&data, &added).ok()
    })
    .await
}

impl Session<'_> {
    /// Implements `DataHost::has_saved_since`.
    pub(super) async fn find_save_since(&self, unix_ms: u64) -> bool {
        let location = self.state.location();
        let Some(location) = location.filter(|_| self.site.adapter.surveys_files()) else {
            return true;
        };
        match inspector(&location.path).and_then(|it| aegis::has_saved_since(unix_ms, it)) {
            Ok(has_saved) => has_saved,
            Err(_) => self.file_job(FileJob::HasSavedSince(unix_ms)).await == Ok(true),
        }
    }

    /// Implements `DataHost::exit_files`.
    pub(super) async fn find_exit_files(
        &self,
        unix_ms: Range<u64>,
    ) -> Result<ExitFiles, DataError> {
        if !self.site.adapter.surveys_files() {
            return Ok(ExitFiles::default());
        }
        let mut files = match read_directly(&self.site.adapter, self.known_location()?).await {
            Some(files) => files,
            None => self.file_job(FileJob::ModelFiles).await?,
        };
        files.extend_from_slice(&self.protector.files_at_exit.0.locked());
        Ok(ExitFiles::of(files, &unix_ms))
    }
}
