//! Runs the trials that the comparison after a restart needs. A trial serves one of two purposes here:
//!
//! - It replaces a count that could not be taken from the running database (`read`, `read_origin`).
//! - A *control* trial shows whether a rollback would recover records that are missing (`add_controls`).
//!   If it would not, for example because they have expired, there is no reason to fail the node.
//!
//! `self.binary` is the binary that runs now.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    DataError, Files, Finding, Reading, Storage, Trial, TrialOutcome, models_of,
};

use super::{Check, Counted};
use crate::data::decision::{Expected, Verdict, is_explained};
use crate::data::procedure::host::DataHost;
use crate::data::procedure::questions::run_trial;
use crate::data::records::Restart;

impl<H: DataHost> Check<'_, H> {
    /// Runs a control trial. If this host cannot run trials, the result is an empty outcome. If the trial
    /// broke off, for example on an I/O error, the result is that error, so that the caller can repeat the
    /// check and need not blame the release for a fault of the host.
    pub(crate) async fn control_trial(&mut self, trial: &Trial) -> Result<TrialOutcome, DataError> {
        match run_trial(self.host, self.restart.task(), trial).await {
            Err(why @ DataError::Failed { .. }) => Err(why),
            outcome => Ok(outcome.unwrap_or_default()),
        }
    }

    /// Finds out how many of the missing records a rollback would recover.
    ///
    /// For example, `actual` counts 90 metrics, a *part* of `expected` has 100, and `verdict` therefore lists
    /// ten as missing. This runs a trial on the part's `source` (the copy that a rollback would restore, and
    /// the binary that would read it), and stores its counts as the part's `control`. If those are 90 too, the
    /// ten have expired. If they are 100, the restart has lost them.
    ///
    /// The trials run after `actual` was counted, so a record that had expired by then is missing from them
    /// too.
    pub(super) async fn add_controls(
        &mut self,
        actual: &Reading,
        expected: &mut [Expected],
        verdict: &Verdict,
    ) -> Result<(), DataError> {
        let restart = self.restart;
        // Models that exist only in memory are in no copy, so no trial could recover them.
        let shrunk = &shrunk_models(verdict) - &self.host.layout().in_memory;
        let is_same_binary_without_copy = self.binary == restart.origin().binary
            && !restart.has_saved()
            && self.host.layout().storage == Storage::Directory;
        for part in expected {
            if !part.reading.models.keys().any(|it| shrunk.contains(it)) {
                continue;
            }
            if let Some((copy, reader)) = part.source.clone() {
                let trial = Trial::new(&Files::Copy(copy), &[reader]);
                let recovered = self.recoverable(&trial, part, verdict).await?;
                part.control = recovered.map(|it| it.only(|model| shrunk.contains(model)));
                // A `source` without a control fails the node, on the assumption that a rollback would help.
                // Here there is no other binary to return to, so tolerate records that may have expired.
                if reader == self.binary || restart.is_rollback(self.binary) {
                    part.source = None;
                }
            } else if is_same_binary_without_copy {
                // The binary is unchanged and there is no copy, so a rollback would find exactly what the
                // database has now. `actual` is therefore the control, and the loss does not fail the node.
                // A model with a damaged file gets no control, because it must fail the node: clients would
                // otherwise return, and their writes would overwrite that file.
                let damaged = models_of(&part.reading.damaged_by(actual));
                part.control = Some(actual.only(|it| shrunk.contains(it) && !damaged.contains(it)));
            }
        }
        Ok(())
    }

    /// Runs the control `trial` of `part`, and returns its reading, if it yields one.
    async fn recoverable(
        &mut self,
        trial: &Trial,
        part: &Expected,
        verdict: &Verdict,
    ) -> Result<Option<Reading>, DataError> {
        // Only `part.reading` is searched for an explanation, so it stands for both readings.
        let may_be_harmless = |loss| is_explained(loss, &part.reading, &part.reading);
        let outcome = match self.control_trial(trial).await {
            // The trial broke off. Without a control, the missing records count as lost. If expiry or a
            // client's deletion could explain all of them, that would be unfair to the release, so return
            // the error, which makes the host repeat the check.
            Err(why) if verdict.missing.iter().all(may_be_harmless) => return Err(why),
            outcome => outcome.unwrap_or_default(),
        };
        Ok(outcome.reading().ok().cloned())
    }

    /// Counts the origin's copy in a trial. This is needed if the host could not count the database before
    /// the restart. It tries the origin's binary first and, if that does not start, the binary that runs
    /// now.
    ///
    /// Returns the reading, with the fence in which the copy was made.
    /// Returns `None` if there is no copy or neither binary yields a reading.
    pub(super) async fn read_origin(&mut self) -> Result<Option<Counted>, DataError> {
        let origin = self.restart.origin();
        let Some((copy, fence)) = origin.copy.clone() else {
            return Ok(None);
        };
        // If the count before the restart failed only because the host's login was refused, the origin's
        // binary was serving, and should start in a trial too. The new binary must not replace it then:
        // records that the new binary cannot read would be missing from both counts, and their loss would
        // go unnoticed.
        let needs_origin_binary = origin.refused_login
            && origin.binary != self.binary
            && !self.restart.policy_for(self.binary).skip_rehearsal;
        for reader in [origin.binary, self.binary] {
            if let Some(reading) = self.read(Files::Copy(copy.clone()), reader).await? {
                return Ok(Some((reading, fence)));
            }
            if needs_origin_binary {
                let detail = "the previous binary did not become healthy on its copy".to_owned();
                return Err(DataError::Failed { detail });
            }
        }
        Ok(None)
    }

    /// Returns what `binary` reads from `files` in a trial. Returns `None` if the database has no data
    /// directory, the binary does not start, or this host cannot run the trial. Returns an error if a later
    /// attempt may succeed (`may_pass`), unless `is_waived` excuses that error.
    pub(super) async fn read(
        &mut self,
        files: Files,
        binary: Digest,
    ) -> Result<Option<Reading>, DataError> {
        if self.host.layout().storage != Storage::Directory {
            return Ok(None);
        }
        let trial = Trial::new(&files, &[binary]);
        match self.host.trial(self.restart.task(), &trial).await {
            // The files of a torn model changed while they were copied, so its count proves nothing.
            Ok(mut outcome) => match outcome.torn.pop_first() {
                Some(model) => Err(DataError::Torn { model }),
                None => Ok(outcome.reading().ok().cloned()),
            },
            Err(why) if why.may_pass() && !self.is_waived(&why) => Err(why),
            Err(_) => Ok(None),
        }
    }

    /// Whether the check may go on without a trial that failed with `why`. That requires
    /// `--skip-rehearsal`. The flag exists for hosts that are too small for trials, so it excuses only a
    /// lack of memory or disk space.
    fn is_waived(&self, why: &DataError) -> bool {
        let restart = self.restart;
        // The binary whose consent applies: the one that has started, or else the one that is about to.
        let running = match restart {
            Restart::Planned(_) => restart.task().target,
            Restart::Started(..) => restart.last_binary(),
        };
        let is_host_too_small = match why {
            DataError::NoMemory { .. } => true,
            // Before an update that can be rolled back, the host has confirmed that its disk has room for
            // another copy. If the disk is full now, the host is not too small, and the trial must be
            // retried.
            DataError::NoRoom { .. } => !restart.can_roll_back(running),
            _ => false,
        };
        is_host_too_small && restart.policy_for(running).skip_rehearsal
    }
}

/// Returns the models that the verdict reports as missing or lost.
fn shrunk_models(verdict: &Verdict) -> BTreeSet<String> {
    let mut models = models_of(&verdict.missing);
    for finding in &verdict.findings {
        if let Finding::Lost(lost) = finding {
            models.insert(lost.model.clone());
        }
    }
    models
}
