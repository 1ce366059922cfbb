//! Determines from the data files whether a database process saved its data completely before it exited,
//! or left a *torn* file, which is empty or cut off. Each file belongs to a *model*, a kind of data such
//! as `sql`. The daemon knows the layout of these files only for Aegis, and `Adapter::surveys_files` is
//! false for any other database.
//!
//! The files must be read quickly, because clients are waiting or the next process is about to
//! overwrite the files. Starting the root helper takes time, so the daemon reads the files itself. It
//! falls back to the helper (`file_job`) only if the daemon's systemd sandbox hides the data directory.

use std::ops::Range;
use std::sync::Mutex;

use aegis_updates_host_database::{Adapter, DataDir, aegis};
use aegis_updates_host_os::{MutexExt as _, run_blocking};
use aegis_updates_model::data::{DataError, ExitFiles, ModelFile};

use super::live_files::inspector;
use super::session::Session;
use crate::helper::file_jobs::{FileJob, Location};

/// The state of the data files right after the database's last exit. It is recorded at once, because a
/// process manager can start the next process, which overwrites the files, before `find_exit_files`
/// runs.
#[derive(Default)]
pub(super) struct FilesAtExit(Mutex<Vec<ModelFile>>);

impl FilesAtExit {
    /// Records the current state of the files, or an empty list if the daemon cannot read them.
    pub(super) async fn record(&self, adapter: &Adapter, location: Location) {
        let files = read_directly(adapter, location).await;
        *self.0.locked() = files.unwrap_or_default();
    }
}

/// Reads the state of each model's files without the root helper. Returns `None` if the daemon cannot
/// read them.
async fn read_directly(adapter: &Adapter, location: Location) -> Option<Vec<ModelFile>> {
    let added = adapter.added_model_files();
    run_blocking(move || {
        // The daemon's sandbox can make the directory look empty, and every data file would then seem to
        // be missing. `inspector` is called here only because it fails on an empty directory.
        inspector(&location.path).ok().map(drop)?;
        let data = DataDir::open_to_read(&location.path, location.owner).ok()?;
        aegis::model_files(&data, &added).ok()
    })
    .await
}

impl Session<'_> {
    /// Whether the stopped database has completed a save since `unix_ms`. Implements
    /// `DataHost::has_saved_since`.
    ///
    /// If the data directory or the layout of its files is unknown, nothing can be checked. The
    /// database is then assumed to have saved when it was asked to stop.
    ///
    /// If neither the daemon nor the root helper can read the files, this returns false.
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

    /// Returns the models for which the exited process left a torn file, those for which it left a valid
    /// file, and those whose files the next process has already rewritten. The result is empty for a
    /// database other than Aegis. Implements `DataHost::exit_files`.
    ///
    /// `unix_ms` begins when the daemon last counted the records of the exited process, and ends when the
    /// next process started. A file that was written within that range is attributed to the exited
    /// process, and a later one to the next process. Older files are ignored.
    pub(super) async fn find_exit_files(
        &self,
        unix_ms: Range<u64>,
    ) -> Result<ExitFiles, DataError> {
        if !self.site.adapter.surveys_files() {
            return Ok(ExitFiles::default());
        }
        let mut files = match read_directly(&self.site.adapter, self.known_location()?).await {
            Some(files) => files,
            None => self
                .file_job(FileJob::ModelFiles)
                .await
                .inspect_err(|why| tracing::warn!(%why, "cannot look for torn data files"))?,
        };
        // Add the files as they were at the exit, in case the next process has overwritten a torn one
        // since.
        files.extend_from_slice(&self.protector.files_at_exit.0.locked());
        Ok(ExitFiles::of(files, &unix_ms))
    }
}
