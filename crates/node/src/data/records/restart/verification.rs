//! Records what the step `verify` learns after a start, and ends the restart.
//!
//! A restart collects *findings*, its notes for the operator, and returns them when it ends. The losses
//! among them also stay in `Records::unreported` until the ledger has them, so that a crash of the daemon
//! cannot drop one. If the data does not pass, the restart stays open for the next attempt.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{DataError, Export, Fence, Finding, Loss, Reading, WrongState};

use super::Attempts;
use crate::data::records::{Records, Replacement};

impl Records {
    /// Adds a finding for `verify` to report. Does nothing outside a restart, where `verify` does not
    /// run.
    pub(crate) fn add_finding(&mut self, finding: Finding) {
        if let Ok(attempts) = self.attempts_mut() {
            attempts.findings.push(finding);
        }
    }

    /// Adds the finding that secrets or settings were imported into the restarted database. It replaces
    /// the finding of any earlier import in this restart.
    pub(crate) fn record_import(&mut self, imported: Export) {
        if let Ok(Attempts { findings, .. }) = self.attempts_mut() {
            findings.retain(|it| !matches!(it, Finding::Carried(_)));
            if !imported.is_empty() {
                findings.push(Finding::Carried(imported));
            }
        }
    }

    /// Stores the origin's reading, with which `verify` compares. If the origin was not counted before the
    /// stop, the host has obtained this reading by running a binary on the origin's copy.
    pub(crate) fn record_origin_reading(
        &mut self,
        reading: Option<(Reading, Option<Fence>)>,
    ) -> Result<(), WrongState> {
        self.attempts_mut()?.origin.reading = reading;
        Ok(())
    }

    /// Forgets the origin's copy, because it no longer exists on disk. Adds a finding that names the check
    /// which cannot run without it.
    pub(crate) fn forget_origin_copy(&mut self) -> Result<(), WrongState> {
        let attempts = self.attempts_mut()?;
        let (copy, _) = attempts
            .origin
            .copy
            .take()
            .ok_or(WrongState::NoOriginCopy)?;
        let why = DataError::missing_copy(&copy);
        attempts.findings.push(match attempts.origin.reading {
            // The counts can still be compared, but not the files that belong to no model.
            Some(_) => Finding::NotSurveyed(why),
            None => Finding::NotCompared(why),
        });
        Ok(())
    }

    /// Notes that `binary` has run without passing `verify`. `missing` are the records that it is known to
    /// lack. A restart that is still `Planned` becomes `Started`, so that the next attempt does not take
    /// the unverified files as its origin.
    pub fn record_unverified(
        &mut self,
        binary: Digest,
        missing: Vec<Loss>,
    ) -> Result<(), WrongState> {
        // Do not assume that this start has returned to the origin's binary and files.
        let is_back_on_own_files = false;
        self.restart_mut()?
            .start_undecided(binary, is_back_on_own_files);
        let (_, started) = self.started_mut()?;
        started.binary = binary;
        started.missing = missing;
        Ok(())
    }

    /// Records that the data cannot be checked, and returns for how many milliseconds that has been so.
    pub(crate) fn record_unchecked(&mut self, now_ms: u64) -> Result<u64, WrongState> {
        let since = &mut self.attempts_mut()?.unchecked_since_unix_ms;
        Ok(now_ms.abs_diff(*since.get_or_insert(now_ms)))
    }

    /// Ends the restart, and stores `binary` as the verified writer of the data files. Returns the findings
    /// to report, including earlier losses that may not have reached the ledger.
    pub(crate) fn end_restart(&mut self, binary: Digest) -> Vec<Finding> {
        let mut findings = self.unreported.clone();
        if let Some(ended) = self.restart.take() {
            // Update two warnings that the restart may have made obsolete: that a rollback was refused, and
            // that a binary installed outside a plan cannot read some data files.
            self.clear_refusal(ended.task(), binary);
            self.settle_replacement(&ended, binary);
            findings.extend_from_slice(&ended.attempts().findings);
            if ended.has_unsaved_exit() {
                findings.push(Finding::UnsavedExit);
            }
        }
        // The crash watch stores the previous process's counts, to compare them after a crash. A planned
        // stop is no crash, so drop them, unless a real crash still has to be checked.
        self.crash_watch.take_if(|it| !it.has_crashed());
        self.writer = Some(binary);
        // Trials have shown which models the target reads (`readable`), and which other files are safe with
        // it (`cleared`). Both apply only to the change of binary that has just ended.
        self.readable = None;
        self.file_history.cleared = None;
        findings
    }

    /// Like `end_restart`, after `verify` has compared the counts. Stores `reading`, the counts that
    /// `binary` reported, as the latest reading. All losses among the findings stay in `unreported` until
    /// the ledger has them.
    ///
    /// This also forgets the lost secrets that `carry` records, so `findings` must include them.
    pub(crate) fn end_compared(
        &mut self,
        binary: Digest,
        reading: Option<Reading>,
        findings: Vec<Finding>,
    ) -> Vec<Finding> {
        let findings = [self.end_restart(binary), findings].concat();
        self.unreported = findings.iter().filter(|it| it.is_lost()).cloned().collect();
        self.carry.clear_losses();
        if let Some(reading) = &reading {
            // If a binary could not read some data files, check whether `binary` reads them now.
            self.review_unread(binary, reading);
        }
        self.last_reading = reading;
        findings
    }

    /// Forgets the losses that have reached the ledger, and returns whether there were any.
    pub(crate) fn confirm_reported(&mut self) -> bool {
        !std::mem::take(&mut self.unreported).is_empty()
    }

    /// Ends a restart that leaves nothing to verify: it was withdrawn, or has no data checks.
    pub(crate) fn drop_restart(&mut self) {
        self.restart = None;
    }

    /// Forgets the restart and the verified data, before the database restores a backup that it has made
    /// itself. A comparison with the replaced data would report false losses.
    pub(crate) fn forget_data(&mut self) {
        self.restart = None;
        self.writer = None;
        self.last_reading = None;
        self.crash_watch = None;
        self.replacement = Replacement::default();
    }
}
