//! Finds the data files that the database's binary cannot read, if that binary was installed
//! outside a plan, for example by a package manager. Such a binary has passed no data checks. This
//! check runs between restarts and only reports: it never stops or delays the database.
//!
//! A reading lists the files that its binary *skipped*, because it could not read them. The *reader* is the
//! last binary that is known to read all the data. The *finding* is the stored result of this check: one
//! binary, and the files that it skips. Recording a binary with no files clears the finding.
//!
//! | The new binary | Its reading comes from | And is compared with |
//! |---|---|---|
//! | Is only installed | A trial | The running database |
//! | Is running | The running database | A trial of the reader, or else the reader's last stored reading |

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{DataError, DataTask, Files, Reading, Storage, Trial};

use super::host::{DataHost, Process, Sampling};
use super::questions::run_trial;
use super::step::Step;
use crate::data::records::{ModelFiles, newly_skipped};

/// Checks the running and the `installed` binary, and stores the finding for `status` to report. Does
/// nothing if the database is not running, or if the host's stored `records` show that no check is due.
pub(super) async fn check_replacement(
    host: &mut impl DataHost,
    installed: Digest,
) -> Result<(), DataError> {
    let Process::Running(running) = host.observe_process().await? else {
        return Ok(());
    };
    let mut step = Step::load(host).await?;
    if !step.records.needs_replacement_check(running, installed) {
        return Ok(());
    }
    let stored = step.records.clone();
    let result = step.check_replacement(running, installed).await;
    // Store any change even if the check has failed.
    if step.records != stored {
        step.store().await?;
    }
    result
}

impl<H: DataHost> Step<'_, H> {
    /// Updates the finding: checks the `running` binary, and then the `installed` one if it differs.
    async fn check_replacement(
        &mut self,
        running: Digest,
        installed: Digest,
    ) -> Result<(), DataError> {
        let has_files = self.host.layout().storage == Storage::Directory;
        let reader = if has_files {
            self.records.reader()
        } else {
            None
        };
        match reader {
            // There is no reader or no data directory to compare with, so trust the running binary and
            // make it the reader.
            None => self.records.record_running(running, ModelFiles::new()),
            Some(reader) if reader != running => self.check_running(reader, running).await?,
            // The reader is running again, so clear the finding about the binary that had replaced it.
            Some(_) if self.records.skipped_by_running().is_some() => {
                self.records.record_running(running, ModelFiles::new());
            }
            // The reader is running, and no finding is about a running binary.
            Some(_) => {}
        }
        // Only one finding is stored, and that of the running binary takes precedence.
        if self.records.skipped_by_running().is_some() {
            return Ok(());
        }
        // Clear a finding about a binary that is no longer installed. Do that now, because the trial below
        // can fail.
        let found = self.records.status().unreadable;
        if found.is_some_and(|it| it.binary != installed) {
            self.records.record_installed(installed, ModelFiles::new());
        }
        let files = if has_files && installed != running {
            self.skipped_by_installed(running, installed).await?
        } else {
            ModelFiles::new()
        };
        self.records.record_installed(installed, files);
        Ok(())
    }

    /// Records the files that the `running` binary skips, and that `reader` can read.
    async fn check_running(&mut self, reader: Digest, running: Digest) -> Result<(), DataError> {
        let live = self.read_running(running).await?;
        // Remove from the finding the files that are no longer skipped. If this same binary skipped such a
        // file before, the file must have been overwritten or deleted, which is reported as a loss.
        self.records.review_unread(running, &live);
        let skipped = all_skipped(&live);
        let known = self.records.skipped_by_running().cloned();
        let mut files = known.unwrap_or_default();
        // A trial is expensive, so run one only if the skipped files differ from the recorded ones.
        if !skipped.is_empty() && skipped != files {
            // A file that the reader skips too is damaged, which is not the new binary's fault.
            let reference = self.reference_reading(reader).await;
            files.extend(newly_skipped(&reference, &live));
        }
        self.records.record_running(running, files);
        Ok(())
    }

    /// Returns what `reader` reads in a trial. If the trial fails, returns the last stored reading if that
    /// is the reader's, and otherwise an empty one.
    async fn reference_reading(&mut self, reader: Digest) -> Reading {
        if let Ok(reading) = self.read_copy(reader).await {
            return reading;
        }
        match self.records.last_reading() {
            Some(last) if self.records.writer() == Some(reader) => last.clone(),
            _ => Reading::default(),
        }
    }

    /// Returns the files that the `installed` binary would skip, and that the `running` one reads.
    async fn skipped_by_installed(
        &mut self,
        running: Digest,
        installed: Digest,
    ) -> Result<ModelFiles, DataError> {
        let tried = self.read_copy(installed).await?;
        // Count the running database only if the installed binary skips some file.
        if all_skipped(&tried).is_empty() {
            return Ok(ModelFiles::new());
        }
        Ok(newly_skipped(&self.read_running(running).await?, &tried))
    }

    /// Counts the live database, or a copy of its files if the host cannot log in.
    async fn read_running(&mut self, running: Digest) -> Result<Reading, DataError> {
        match self.host.count(Sampling::Once).await {
            Err(why) if why.is_login() => self.read_copy(running).await,
            counted => counted,
        }
    }

    /// Returns what `binary` reads in a trial on a copy of the live files. The result omits each kind of
    /// data whose copy is *torn*: the database wrote those files while they were copied.
    async fn read_copy(&mut self, binary: Digest) -> Result<Reading, DataError> {
        let trial = Trial::new(&Files::Live, &[binary]);
        let outcome = run_trial(self.host, &DataTask::recovery(binary), &trial).await?;
        let reading = outcome.reading().map_err(DataError::unavailable)?;
        Ok(reading.only(|model| !outcome.torn.contains(model)))
    }
}

/// Returns every file that was skipped in `reading`.
fn all_skipped(reading: &Reading) -> ModelFiles {
    newly_skipped(&Reading::default(), reading)
}
