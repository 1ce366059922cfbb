//! Runs the trials that a `Check` needs when it compares the database's record counts from before and
//! after a restart. A *trial* starts a binary on a scratch copy of some files, and returns its `Reading`:
//! the record counts of each *model* (kind of data).
//!
//! A trial serves one of two purposes here:
//!
//! - It replaces a count that could not be taken from the running database (`read`, `read_origin`).
//! - A *control* trial shows whether a rollback would recover records that are missing (`add_controls`).
//!   If it would not, for example because they have expired, there is no reason to fail the node.
//!
//! The *origin* is the state before the restart: the last verified binary, and the copy of its files.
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
    /// Runs a control trial. The outcome is empty if this host cannot run it. If the trial was
    /// interrupted, for example by an I/O error, this fails instead, so that a fault of the host does not
    /// fail the release.
    pub(crate) async fn control_trial(&mut self, trial: &Trial) -> Result<TrialOutcome, DataError> {
        match run_trial(self.host, self.restart.task(), trial).await {
            Err(why @ DataError::Failed { .. }) => Err(why),
            outcome => Ok(outcome.unwrap_or_default()),
        }
    }

    /// Sets `Expected::control` to the counts that a rollback would recover, wherever `verdict` has found
    /// a loss. Each part of `expected` holds the counts that some models should have. Its `source` is the
    /// copy that a rollback would restore, and the binary that would read it.
    ///
    /// `actual` is the count of the running database. The trials run after that count, so a record that
    /// had expired by then is missing from the trials too.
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
                let may_be_harmless = |loss| is_explained(loss, &part.reading, &part.reading);
                let outcome = match self.control_trial(&trial).await {
                    // The trial was interrupted, and expiry or a client's deletion may explain every
                    // missing record. Without a control they would count as lost, so return the error,
                    // which makes the host repeat the check.
                    Err(why) if verdict.missing.iter().all(may_be_harmless) => return Err(why),
                    outcome => outcome.unwrap_or_default(),
                };
                let recovered = outcome.reading().ok();
                part.control = recovered.map(|it| it.only(|model| shrunk.contains(model)));
                // After a restart of the same binary or a rollback, there is no other binary to return
                // to. Clear `source`, because records that may have expired do not fail a part without
                // one. They are then tolerated even on a host that cannot run the trial.
                if reader == self.binary || restart.is_rollback(self.binary) {
                    part.source = None;
                }
            } else if is_same_binary_without_copy {
                // With the same binary and no copy, a rollback could recover nothing, so `actual` serves
                // as the control. A model with a damaged file gets no control, so that it still fails the
                // node. Clients would otherwise return and overwrite that file.
                let damaged = models_of(&part.reading.damaged_by(actual));
                part.control = Some(actual.only(|it| shrunk.contains(it) && !damaged.contains(it)));
            }
        }
        Ok(())
    }

    /// Counts the origin's copy in a trial, because the origin could not be counted while it ran. It
    /// tries the origin's binary first and, if that does not start, the binary that runs now. Returns the
    /// reading and the period in which clients were shut out (`fence`) when the copy was made, or `None`
    /// if there is no copy or neither binary yields a reading.
    pub(super) async fn read_origin(&mut self) -> Result<Option<Counted>, DataError> {
        let origin = self.restart.origin();
        let Some((copy, fence)) = origin.copy.clone() else {
            return Ok(None);
        };
        // If only a refused login prevented the count, the origin's binary is known to start. The new
        // binary must not stand in for it then: records that the new binary cannot read would be missing
        // from both counts, and their loss would go unnoticed.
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

    /// Returns what a binary reads from the files in a trial. Returns `None` if the binary does not start or
    /// this host cannot run the trial, and an error if a later attempt may succeed.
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

    /// Whether `--skip-rehearsal` waives a trial that failed for this reason. The flag exists for hosts
    /// that are too small for trials, so it excuses only a lack of memory or disk space.
    fn is_waived(&self, why: &DataError) -> bool {
        let restart = self.restart;
        let running = match restart {
            Restart::Planned(_) => restart.task().target,
            Restart::Started(..) => restart.last_binary(),
        };
        let is_host_too_small = match why {
            DataError::NoMemory { .. } => true,
            // An update that can be rolled back has already checked that there is room for another copy,
            // so a lack of space does not show that its host is too small.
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
